"""Pause and resume a task. Its calls and ticks are still stored, and wait in its queue."""

from statemachine.protocol.commands import PauseTask, PlainReply, ResumeTask
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tasks import application_key, task_key


def pause_task(ctx: ApplyContext, command: PauseTask) -> PlainReply:
    key = task_key(application_key(command.team, command.application), command.task)
    if (task := ctx.tasks.get(key)) is None:
        return PlainReply(code="unknown_task")
    ctx.tasks.update(key, paused_ms=task.paused_ms or ctx.now_ms, pause_reason=command.reason)
    return PlainReply()


def resume_task(ctx: ApplyContext, command: ResumeTask) -> PlainReply:
    key = task_key(application_key(command.team, command.application), command.task)
    if ctx.tasks.get(key) is None:
        return PlainReply(code="unknown_task")
    ctx.tasks.update(key, paused_ms=None, pause_reason=None)
    return PlainReply()

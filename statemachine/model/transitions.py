"""Run states and the table of legal transitions.

Every non-terminal state has a component that must advance it by a deadline; repair/handler.py steps in if it does not.

scheduled   Created ahead of time for a job whose overlap must be checked at release. The bucket owner proposes Release.
queued      Waiting in the queue that `Run.waits_for` names. Every apply dispatches from the ready queue, promotes the
            parked runs whose blockers it has ended, and serves the groups and destinations whose timers are due.
claimed     Held by a session under a fencing token. The node reports Finish or Withdraw, or ExpireSession revokes the
            claim. If `stop` is set, whichever comes first ends the run.
running     Like `claimed`, but the start was reported (short runs skip this) and it cannot be withdrawn. It has an
            attempt lease, so it outlasts its session until Abandon or ExpireLeases. A detached run has a lease
            instead of a session, and ends by Complete or lease expiry.
retrying    An attempt failed and retries remain. The bucket owner proposes Release.

The parent of node runs is queued and then running, without a session. dispatch/fan_out.py advances it.

succeeded, dead, cancelled and skipped are terminal, with two exceptions: a new job version can re-arm a run that a job
change skipped, and a dead run can be redriven.
"""

from enum import StrEnum

from statemachine.model.records import RunState, WaitsFor

_S = RunState


class Transition(StrEnum):
    """A state transition of a run. The comments name its trigger."""

    RELEASE = "release"  # Release by the bucket owner
    PARK = "park"  # Release, while other runs of the job block this one
    PROMOTE = "promote"  # the blocking run ended
    CLAIM = "claim"  # dispatch to a session
    PULL = "pull"  # PollTasks: a task's worker takes the run as a detached attempt
    START = "start"  # Start by the holder
    DETACH = "detach"  # Detach by the holder: the target will complete the attempt; or an unconfirmed end
    EXTEND = "extend"  # Heartbeat by the target
    SUCCEED = "succeed"  # Finish by the holder, Complete by the target
    RETRY = "retry"  # a failure, timeout or expired lease with retries left
    EXHAUST = "exhaust"  # the same without retries, a final lost attempt, a run timeout or an unavailable node
    CANCEL = "cancel"  # CancelRun; for a held run, the holder's next report or the end of its session
    LOSE = "lose"  # ExpireSession, ExpireLeases, Abandon or Repair: a redelivery; or a refused attempt
    WITHDRAW = "withdraw"  # Withdraw without a reason, by the holder
    SKIP = "skip"  # overlap, a deleted job, a moved one-off job, Withdraw with a reason
    REDRIVE = "redrive"  # Redrive of a dead run
    FAN_OUT = "fan_out"  # a parent gets its first node run, or a dead one is redriven
    REARM = "rearm"  # a new job version takes over the tick, or an early release is taken back


INITIAL_STATES = (_S.SCHEDULED, _S.QUEUED, _S.SKIPPED)
"""The states in which a run can be created."""

TRANSITIONS: dict[tuple[RunState, Transition], RunState] = {
    (_S.SCHEDULED, Transition.RELEASE): _S.QUEUED,
    (_S.SCHEDULED, Transition.PARK): _S.QUEUED,
    (_S.SCHEDULED, Transition.SKIP): _S.SKIPPED,
    (_S.SCHEDULED, Transition.EXHAUST): _S.DEAD,
    (_S.SCHEDULED, Transition.CANCEL): _S.CANCELLED,
    (_S.SCHEDULED, Transition.REARM): _S.SCHEDULED,
    (_S.QUEUED, Transition.PROMOTE): _S.QUEUED,
    (_S.QUEUED, Transition.CLAIM): _S.CLAIMED,
    (_S.QUEUED, Transition.PULL): _S.RUNNING,
    (_S.QUEUED, Transition.FAN_OUT): _S.RUNNING,
    (_S.QUEUED, Transition.SKIP): _S.SKIPPED,
    (_S.QUEUED, Transition.CANCEL): _S.CANCELLED,
    (_S.QUEUED, Transition.EXHAUST): _S.DEAD,
    (_S.QUEUED, Transition.REARM): _S.SCHEDULED,
    (_S.CLAIMED, Transition.START): _S.RUNNING,
    (_S.CLAIMED, Transition.DETACH): _S.RUNNING,
    (_S.CLAIMED, Transition.SUCCEED): _S.SUCCEEDED,
    (_S.CLAIMED, Transition.RETRY): _S.RETRYING,
    (_S.CLAIMED, Transition.EXHAUST): _S.DEAD,
    (_S.CLAIMED, Transition.CANCEL): _S.CANCELLED,
    (_S.CLAIMED, Transition.LOSE): _S.QUEUED,
    (_S.CLAIMED, Transition.WITHDRAW): _S.QUEUED,
    (_S.CLAIMED, Transition.SKIP): _S.SKIPPED,
    (_S.CLAIMED, Transition.REARM): _S.SCHEDULED,
    (_S.RUNNING, Transition.START): _S.RUNNING,
    (_S.RUNNING, Transition.DETACH): _S.RUNNING,
    (_S.RUNNING, Transition.EXTEND): _S.RUNNING,
    (_S.RUNNING, Transition.SUCCEED): _S.SUCCEEDED,
    (_S.RUNNING, Transition.RETRY): _S.RETRYING,
    (_S.RUNNING, Transition.EXHAUST): _S.DEAD,
    (_S.RUNNING, Transition.CANCEL): _S.CANCELLED,
    (_S.RUNNING, Transition.SKIP): _S.SKIPPED,
    (_S.RUNNING, Transition.LOSE): _S.QUEUED,
    (_S.RETRYING, Transition.RELEASE): _S.QUEUED,
    (_S.RETRYING, Transition.SKIP): _S.SKIPPED,
    (_S.RETRYING, Transition.CANCEL): _S.CANCELLED,
    (_S.RETRYING, Transition.EXHAUST): _S.DEAD,
    (_S.SKIPPED, Transition.REARM): _S.SCHEDULED,
    (_S.DEAD, Transition.REDRIVE): _S.SCHEDULED,
    (_S.DEAD, Transition.FAN_OUT): _S.RUNNING,
}

WAITS_AFTER: dict[Transition, WaitsFor | bool] = {
    Transition.REARM: WaitsFor.TIME,
    Transition.REDRIVE: WaitsFor.TIME,
    Transition.RETRY: WaitsFor.BACKOFF,
    Transition.PARK: WaitsFor.EARLIER_RUN,
    Transition.RELEASE: WaitsFor.NODE,
    Transition.PROMOTE: WaitsFor.NODE,
    Transition.LOSE: WaitsFor.NODE,
    Transition.WITHDRAW: WaitsFor.NODE,
    Transition.CLAIM: WaitsFor.HOLDER,
    Transition.START: WaitsFor.HOLDER,
    Transition.PULL: WaitsFor.COMPLETION,
    Transition.DETACH: WaitsFor.COMPLETION,
    Transition.EXTEND: WaitsFor.COMPLETION,
    Transition.FAN_OUT: WaitsFor.NODE_RUNS,
    Transition.SUCCEED: False,
    Transition.EXHAUST: False,
    Transition.CANCEL: False,
    Transition.SKIP: False,
}
"""The value of `waits_for` after each transition. A group or a task worker may take the place of a node."""

"""Suggest the right command to users who type another tool's, such as kubectl's."""

import click

_SYNONYMS = {"get": ("list", "show"), "describe": ("show",), "ls": ("list",), "rm": ("delete",), "patch": ("update",)}
_JOB_VERBS = ("list", "show", "logs", "explain", "create", "apply", "edit", "update", "delete", "pause", "resume")


def job_commands_for(verb: str) -> str | None:
    """Return the `horae job` commands that a verb without a resource stands for, as text."""
    return " or ".join(f"`horae job {name}`" for name in _SYNONYMS.get(verb, (verb,)) if name in _JOB_VERBS) or None


class ResourceGroup(click.Group):
    """The commands of one resource."""

    def resolve_command(
        self, context: click.Context, arguments: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        meant = [f"`horae {self.name} {name}`" for name in _SYNONYMS.get(arguments[0], ()) if name in self.commands]
        if meant and not context.resilient_parsing:
            raise click.UsageError(f"Unknown command {arguments[0]!r}. Did you mean {' or '.join(meant)}?", context)
        return super().resolve_command(context, arguments)

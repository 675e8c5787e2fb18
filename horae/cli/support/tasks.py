"""Look up a task in its application."""

from horae.cli.support.api import CommandFailed
from horae.cli.support.output import Json


def find_task(application: Json, name: str) -> Json:
    """Return a task of an application's response, or fail."""
    found: Json | None = next((task for task in application["tasks"] if task["name"] == name), None)
    if found is None:
        raise CommandFailed(f"The application has no task '{name}'. Run `horae task list` to see its tasks.")
    return found

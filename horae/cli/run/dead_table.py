"""The table of groups of dead runs."""

from horae.cli.support.output import Json, fitted_table
from horae.cli.support.times import format_relative
from node.base.wording import plural


def group_table(groups: list[Json]) -> str:
    rows = [
        (_jobs(group), group["team"], group["cause"], group["count"], format_relative(group["last_at"]), _error(group))
        for group in groups
    ]
    return fitted_table(("JOBS", "TEAM", "CAUSE", "RUNS", "LAST", "ERROR"), rows)


def _jobs(group: Json) -> str:
    if group["jobs"] == 1:
        return str(group["job_id"] if group["job_deleted"] else group["job_name"])
    return plural(group["jobs"], "job") if group["task"] is None else f"{group['application']}.{group['task']}"


def _error(group: Json) -> str | None:
    deleted = f"(deleted job {group['job_name']})" if group["job_deleted"] else None
    return " ".join(filter(None, (deleted, group["sample_error"]))) or None

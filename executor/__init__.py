"""Executors: run one attempt of a job's target on this machine."""

from executor.http.webhook import WebhookSender
from executor.registry import build_executors, check_target, describe_missing

__all__ = ["WebhookSender", "build_executors", "check_target", "describe_missing"]

"""Runs ONE attempt on this machine: an assignment in, an outcome out."""

from executor.http.webhook import WebhookSender
from executor.registry import build_executors, describe_missing
from executor.validation import check_target

__all__ = ["WebhookSender", "build_executors", "check_target", "describe_missing"]

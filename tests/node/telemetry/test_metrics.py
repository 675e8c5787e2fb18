"""The histogram of start delays."""

from prometheus_client import CollectorRegistry, Histogram, generate_latest

from node.telemetry.metrics import START_DELAY_BUCKETS_S, AttemptMetrics


def test_start_delays_match_a_standard_histogram() -> None:
    metrics, registry = AttemptMetrics(running=dict, waiting=int, executors_up=dict), CollectorRegistry()
    name = "horae_run_start_delay_seconds"
    standard = Histogram(name, "", ["priority"], buckets=START_DELAY_BUCKETS_S, registry=registry)
    for priority, delay_s in ((5, -1.0), (5, 0.005), (5, 0.3), (9, 2.0), (9, 1000.0)):
        metrics.observe_start(priority, delay_s)
        standard.labels(priority).observe(max(delay_s, 0.0))
    actual, expected = (
        [line for line in text.decode().splitlines() if line.startswith(name) and "_created" not in line]
        for text in (metrics.text()[0], generate_latest(registry))
    )
    assert actual == expected != []

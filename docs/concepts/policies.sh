#!/usr/bin/env bash
# Demonstrates job policies on a temporary local node, in about two minutes. Fails at the first unexpected result.
#
#   make install && PATH="$PWD/.venv/bin:$PATH" docs/concepts/policies.sh
set -euo pipefail

port=${1:-8109}
home=$(mktemp -d)
export HORAE_URL=http://127.0.0.1:$port
horae dev --data-dir "$home" --http "127.0.0.1:$port" --allow-commands >"$home/log" 2>&1 &
node=$!
trap 'kill $(jobs -p) 2>/dev/null; wait $node 2>/dev/null || true; rm -rf "$home"' EXIT

say() { printf '\n--- %s\n' "$*"; }

# within SECONDS PATTERN COMMAND...: repeat COMMAND until a line matches, and print it.
within() {
    local limit=$((SECONDS + $1)) pattern=$2
    shift 2
    until "$@" 2>/dev/null | grep -m1 -E "$pattern"; do
        [ $SECONDS -lt $limit ] || { echo "timed out waiting for '$pattern' from: $*" >&2; "$@" >&2; exit 1; }
        sleep 0.2
    done
}

runs() { horae run list "$1" -o table; }
latest() { horae run list "$1" -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["items"][0]["run_id"])'; }
count() { echo "$(runs "$1" | grep -c "$2") $2"; }
instant() { python3 -c 'import sys, time; print(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(sys.argv[1]))))' "$1"; }
cancel_running() {
    horae run list "$1" -o json | python3 -c 'import json, sys
print(*(run["run_id"] for run in json.load(sys.stdin)["items"] if run["state"] == "running"))' | xargs horae run cancel -o table
}
ticks() {
    horae job show "$1" -o json | python3 -c 'import json, sys
print("{name}: {stats[runs][succeeded]} ran, {stats[ticks_skipped]} skipped".format(**json.load(sys.stdin)))'
}

within 20 ready curl -s "$HORAE_URL/readyz"

say "retention: this job keeps one of its three runs (checked last: finished runs stay a minute)"
horae job create --name short-history --schedule '@every 1s' --noop --max-runs 3 --keep-runs 1 -o json >/dev/null
within 15 '^3 succeeded' count short-history succeeded

say "pause and resume: no tick starts, and one skipped record covers the pause"
horae job create --name beat --schedule '@every 1s' --noop -o json >/dev/null
within 10 succeeded runs beat
horae job pause beat --reason 'warehouse migration' -o table
horae job show beat -o table | grep -i paused
sleep 2  # so that a tick falls in the pause
horae job resume beat -o table
within 10 'skipped.*paused' runs beat
horae job delete beat

say "overlap: skip drops the new run and names the active one"
horae job create --name careful --schedule '@every 1d' --command 'sleep 30' --overlap-policy skip -o json >/dev/null
horae job run careful -o json >/dev/null
within 10 running runs careful
horae job run careful -o json >/dev/null
within 5 'skipped.*overlap' runs careful

say "overlap: queue_one queues one run until the active run ends"
horae job run careful --overlap-policy queue_one -o json >/dev/null
within 5 queued runs careful

say "cancel: the attempt is killed without a retry, and the queued run starts"
cancel_running careful
within 10 running runs careful

say "overlap: replace cancels the active run"
horae job run careful --overlap-policy replace -o json >/dev/null
within 10 'cancelled.*replaced' runs careful

say "overlap: queue_all queues every run, and allow runs concurrently"
within 10 running runs careful
for policy in queue_all queue_all allow; do horae job run careful --overlap-policy $policy -o json >/dev/null; done
within 10 '^2 queued' count careful queued
within 10 '^2 running' count careful running
horae job delete careful

say "retries: a run without retries left is dead, and can be redriven"
horae job create --name broken --schedule '@every 1d' --command 'sh -c "exit 3"' --max-retries 0 -o json >/dev/null
horae job run broken -o json >/dev/null
within 10 dead runs broken
horae run list --state dead --team default -o table | grep dead
horae run redrive --job broken -o table
within 10 dead runs broken
horae run show "$(latest broken)" -o table | grep -i attempt

say "deadlines: --run-timeout limits the whole run, including retries"
horae job create --name slow --schedule '@every 1d' --command 'sleep 30' --run-timeout 1 -o json >/dev/null
horae job run slow -o json >/dev/null
within 15 'dead.*run_timeout' runs slow

say "deadlines: a run that cannot start in time is skipped (no node has the required tag)"
horae job create --name unplaceable --schedule '@every 1d' --noop --run-on zone=moon --start-deadline 1 -o json >/dev/null
horae job run unplaceable -o json >/dev/null
within 15 'skipped.*deadline' runs unplaceable

say "misfire: three jobs miss the same three ticks while paused, then resume from paused_at"
first=$(($(date +%s) + 15))
for policy in skip run_once catch_up; do
    horae job create -f - -o json >/dev/null <<JOB
{"name": "$policy", "schedule": "@every 1s", "starts_at": "$(instant $first)", "ends_at": "$(instant $((first + 2)))",
 "target": {"type": "noop"}, "misfire_policy": "$policy", "misfire_grace_s": 1}
JOB
    horae job pause $policy -o json >/dev/null
done
until [ "$(date +%s)" -gt $((first + 4)) ]; do sleep 0.2; done
for policy in skip run_once catch_up; do horae job resume $policy --from paused_at -o json >/dev/null; done
within 15 'skip: 0 ran, 3 skipped' ticks skip
within 15 'run_once: 1 ran, 2 skipped' ticks run_once
within 15 'catch_up: 3 ran, 0 skipped' ticks catch_up

say "calendars: an excluded day's ticks are skipped"
horae calendar set holidays --day "$(instant $first | cut -c-10)/$(instant $((first + 86400)) | cut -c-10)" --tz UTC -o json >/dev/null
horae job create --name idle --schedule '@every 1s' --noop --exclude-calendar holidays -o json >/dev/null
within 15 'skipped.*calendar' runs idle
horae job delete idle

say "pause on failure: a job is paused after consecutive dead runs"
horae job create --name failing --schedule '@every 1s' --command false --max-retries 0 --pause-on-failure 2 -o json >/dev/null
within 15 'pause_reason:.*pause_on_failure' horae job show failing -o yaml

say "max runs: the schedule ends after three ticks"
horae job create --name thrice --schedule '@every 1s' --noop --max-runs 3 -o json >/dev/null
within 15 '3 succeeded|succeeded.*3' horae job show thrice -o table

say "auto-delete: a job is deleted after its last run"
id=$(horae job create --name temporary --schedule '@every 1s' --noop --max-runs 1 --after-completion delete -o yaml | awk '$1 == "job_id:" {print $2}')
within 15 '"status":404' curl -s "$HORAE_URL/v1/jobs/$id"

say "backfill: preview a past range, then run it"
horae job create --name daily --schedule '@daily' --tz UTC --noop -o json >/dev/null
horae job backfill daily --from 2026-11-01T00:00:00Z --to 2026-11-08T00:00:00Z --dry-run -o table
horae job backfill daily --from 2026-11-01T00:00:00Z --to 2026-11-08T00:00:00Z -o table
within 15 'succeeded.*backfill' runs daily

say "quotas: runs beyond the team's limit wait, and show the reason"
horae team set billing --max-concurrent 1 -o table
horae job create --name invoice --team billing --schedule '@every 1d' --command 'sleep 30' -o json >/dev/null
horae job run invoice --team billing -o json >/dev/null
horae job run invoice --team billing -o json >/dev/null
within 10 'queued.*wait' runs invoice
within 10 running runs invoice

say "priorities: a later run with higher priority gets the only slot"
horae job create --name urgent --team billing --schedule '@every 1d' --command 'sleep 30' --priority high -o json >/dev/null
horae job run urgent --team billing -o json >/dev/null
cancel_running invoice
within 10 running runs urgent
within 5 queued runs invoice

say "jitter and H: each job gets its own fixed minute and offset"
id=$(echo '{"name": "spread", "schedule": "H * * * *", "tz": "UTC", "jitter_s": 30, "target": {"type": "noop"}}' |
    horae job create -f - -o yaml | awk '$1 == "job_id:" {print $2}')
within 5 jitter_s curl -s "$HORAE_URL/v1/schedules:preview?job_id=$id&n=3"

say "notifications: a webhook reports a dead run"
python3 -u -c 'from http.server import BaseHTTPRequestHandler, HTTPServer
class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(204)
        self.end_headers()
server = HTTPServer(("127.0.0.1", 0), Receiver)
print(f"http://127.0.0.1:{server.server_port}/")
server.serve_forever()' >"$home/received" 2>/dev/null &
horae job create --name watched --schedule '@every 1d' --command false --max-retries 0 --notify-url "$(within 10 ^http cat "$home/received")" -o json >/dev/null
horae job run watched -o json >/dev/null
within 15 run.dead cat "$home/received"

say "retention: one run is left, but the statistics count three"
until [ $SECONDS -ge 120 ]; do sleep 1; done
within 80 '^1 succeeded' count short-history succeeded
within 5 '3 ran' ticks short-history

say "all checks passed"

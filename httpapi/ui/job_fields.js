// The fields of a job as a form shows them. `path` is where a value stands in the JSON of a job, and what the API calls
// it when something is wrong with it. Kinds: text, long, number, choice, lines, pairs, json, flag.

const OVERLAP = [["allow", "allow: side by side"], ["skip", "skip the new one"], ["queue_one", "queue one"], ["queue_all", "queue all"], ["replace", "replace the old one"]];
const MISFIRE = [["", "by default"], ["skip", "skip"], ["run_once", "run once"], ["catch_up", "catch up, in order"]];

export const GENERAL = [
  { path: "name", label: "Name", kind: "text", required: true, hint: "One of its own in the team." },
  { path: "team", label: "Team", kind: "text", fallback: "default" },
];

export const SCHEDULE = { path: "schedule", label: "Schedule", kind: "lines", required: true, rows: 2, hint: "A cron expression a line; more lines mean any of them. Also @hourly, @daily, @every 90s, H for a stable place of its own." };
export const RUN_AT = { path: "run_at", label: "At", kind: "text", required: true, hint: "Such as 2026-12-24T18:00:00 (in the time zone) or 2026-12-24T17:00:00Z." };
export const ZONE = { path: "tz", label: "Time zone", kind: "text", list: "zones", hint: "Such as Europe/Berlin or UTC." };

export const TARGET_TYPES = [["http", "HTTP request"], ["container", "Container"], ["command", "Command on a node"], ["noop", "Nothing (to try things out)"]];
export const TARGETS = {
  http: [
    { path: "target.url", label: "URL", kind: "text", required: true, wide: true, mode: "url" },
    { path: "target.method", label: "Method", kind: "text", fallback: "POST" },
    { path: "target.success_codes", label: "Success codes", kind: "text", fallback: "2xx" },
    { path: "target.headers", label: "Headers", kind: "pairs", hint: "A NAME=VALUE a line." },
    { path: "target.body", label: "Body", kind: "long", hint: "Empty: the arguments, as JSON." },
    { path: "target.signing_secret", label: "Signing secret", kind: "text", hint: "whsec_…; never shown again." },
    { path: "target.heartbeat_s", label: "Heartbeat within (s)", kind: "number", hint: "For targets that answer 202 and finish later." },
    { path: "target.verify_tls", label: "Check TLS certificates", kind: "flag", fallback: true },
    { path: "target.follow_redirects", label: "Follow redirects", kind: "flag", fallback: false },
  ],
  container: [
    { path: "target.image", label: "Image", kind: "text", required: true, wide: true },
    { path: "target.command", label: "Command", kind: "lines", isList: true, hint: "An argument a line. Empty: what the image says." },
    { path: "target.entrypoint", label: "Entrypoint", kind: "lines", isList: true, hint: "An argument a line." },
    { path: "target.env", label: "Environment", kind: "pairs", hint: "A NAME=VALUE a line." },
    { path: "target.cpu", label: "Processors", kind: "number", hint: "Such as 0.5." },
    { path: "target.memory_mb", label: "Memory (MiB)", kind: "number" },
    { path: "target.pull", label: "Pull", kind: "choice", options: [["missing", "if missing"], ["always", "always"], ["never", "never"]], fallback: "missing" },
    { path: "target.network", label: "Network", kind: "text" },
  ],
  command: [
    { path: "target.argv", label: "Program and arguments", kind: "lines", isList: true, required: true, wide: true, rows: 3, hint: "One a line; there is no shell. Needs a node that allows commands." },
    { path: "target.cwd", label: "Folder", kind: "text" },
    { path: "target.env", label: "Environment", kind: "pairs", hint: "A NAME=VALUE a line." },
    { path: "target.memory_mb", label: "Memory (MiB)", kind: "number" },
    { path: "target.cpu_s", label: "Processor time (s)", kind: "number" },
    { path: "target.open_files", label: "Open files", kind: "number" },
  ],
  noop: [],
};

export const ARGS = { path: "args", label: "Arguments", kind: "json", wide: true, rows: 3, hint: "JSON that the target is given. Empty: none." };

export const RUNNING = [
  { path: "timeout_s", label: "Timeout of an attempt (s)", kind: "number", fallback: 60 },
  { path: "max_retries", label: "Retries", kind: "number", hint: "Empty: 3, or 0 for at most once." },
  { path: "delivery", label: "If its node is lost", kind: "choice", options: [["at_least_once", "run again (at least once)"], ["at_most_once", "do not repeat (at most once)"]], fallback: "at_least_once" },
  { path: "priority", label: "Priority (0–9)", hint: "Order within the team; 9 is first.", kind: "number", fallback: 5 },
  { path: "overlap_policy", label: "If the one before still runs", kind: "choice", options: OVERLAP, fallback: "allow" },
  { path: "misfire_policy", label: "Ticks missed in an outage", kind: "choice", options: MISFIRE },
  { path: "labels", label: "Labels", kind: "pairs", hint: "A NAME=VALUE a line." },
];

export const MORE = [
  { path: "max_concurrent", label: "Runs at once", kind: "number" },
  { path: "start_deadline_s", label: "Begin within (s)", kind: "number", hint: "Later it is skipped." },
  { path: "run_timeout_s", label: "Whole run within (s)", kind: "number", hint: "Retries and waits included." },
  { path: "jitter_s", label: "Jitter (s)", kind: "number", fallback: 0 },
  { path: "backoff_base_s", label: "Wait before the first retry (s)", kind: "number", fallback: 10 },
  { path: "backoff_multiplier", label: "Times, for each further one", kind: "number", fallback: 2 },
  { path: "backoff_max_s", label: "Wait at most (s)", kind: "number", fallback: 3600 },
  { path: "backoff_jitter", label: "Part of the wait left to chance", kind: "number", fallback: 0.1 },
  { path: "misfire_grace_s", label: "A tick is missed after (s)", kind: "number", fallback: 60 },
  { path: "misfire_window_s", label: "Too old to run after (s)", kind: "number" },
  { path: "max_runs", label: "Ends after so many runs", kind: "number" },
  { path: "pause_on_failure", label: "Pause after so many dead runs", kind: "number" },
  { path: "starts_at", label: "Not before", kind: "text" },
  { path: "ends_at", label: "Not after", kind: "text" },
  { path: "dst_gap", label: "Times that a clock change leaves out", kind: "choice", options: [["after", "run after the gap"], ["skip", "skip"]], fallback: "after" },
  { path: "dst_fold", label: "Times that come twice", kind: "choice", options: [["default", "by default"], ["first", "first"], ["both", "both"], ["last", "last"]], fallback: "default" },
  { path: "exclude_calendars", label: "Not on the days of calendars", kind: "lines", isList: true, hint: "A name a line." },
  { path: "run_on", label: "Only on nodes with tags", kind: "pairs", hint: "A NAME=VALUE a line." },
  { path: "after_completion", label: "When it is over", kind: "choice", options: [["keep", "keep the job"], ["delete", "delete the job"]], fallback: "keep" },
  { path: "keep_runs", label: "Runs to keep", kind: "number" },
  { path: "keep_days", label: "Days to keep runs", kind: "number" },
  { path: "notify", label: "Notifications", kind: "json", wide: true, rows: 2, hint: "JSON; empty: those of the team." },
];

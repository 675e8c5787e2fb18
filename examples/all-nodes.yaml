# Report the disk usage of every node that has the tag role=web, each night. Start those members and cluster workers with
# `--allow-commands --tag role=web`. `horae run show RUN_ID` shows the result on each node.
name: all-nodes-example
schedule: "0 3 * * *"
tz: UTC
all_nodes: true
run_on: {role: web}
overlap_policy: skip # per node
start_deadline_s: 3600 # how long a run may wait for a node that is down
target:
  type: command
  argv: [df, -h, /]

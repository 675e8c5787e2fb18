# Load a report into a database every night, as another user and with a password on standard input.
#
#   horae serve --allow-commands --allow-users postgres --tag role=db …
#   horae secret set report-password
#   horae job apply -f examples/command.yaml
name: command-example
schedule: "30 3 * * *"
tz: Europe/Berlin
timeout_s: 1800
run_on: {role: db}
target:
  type: command
  user: postgres
  argv: [/bin/sh, -c, 'echo "loading $REPORT as $LOGNAME"; load-report --password-stdin "$REPORT"']
  env: {REPORT: daily}
  stdin: ${secret:report-password}

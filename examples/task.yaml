# Have a task worker of the application `shop` run its task `report` every night. The run waits until one asks for it.
#
#   horae job apply -f examples/task.yaml
name: task-example
schedule: "0 2 * * *"
tz: Europe/Berlin
timeout_s: 600
args: {days: 1}
target:
  type: task
  application: shop
  task: report

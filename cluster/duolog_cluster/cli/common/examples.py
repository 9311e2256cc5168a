"""The examples at the end of each `--help`. A test runs them all."""

import re
from typing import Final

_EXAMPLES: Final = r"""
duolog up --topic orders:3 --console
duolog up --brokers 3 --zk 3 --data ./cluster
duolog status --json
duolog logs --port 9092
duolog down --port 9092
duolog run --topic orders:3 -- npm test
duolog server --data ./data --topic orders:3
duolog fault kill broker-1
duolog fault stop broker-1
duolog fault restart broker-1
duolog fault pause broker-1
duolog fault resume broker-1
duolog fault isolate broker-1
duolog fault heal
duolog fault fill-disk broker-1
duolog fault stall-disk broker-1
duolog fault free-disk
duolog fault move-leader orders 0
duolog fault fail-requests Produce NOT_ENOUGH_REPLICAS --count 2
duolog fault delay-responses Fetch 2 --topic orders
duolog fault drop-responses Produce --count 1
duolog fault drop-connections Fetch --count 1
duolog fault fail-registry 503 --count 2
duolog fault delay-registry 2
duolog fault list
duolog fault remove 1
duolog fault rebalance billing
duolog fault evict billing
duolog fault redeliver billing --count 5
duolog fault advance-time 3600
duolog fault expire-session /app/leader
duolog fault move-zk-leader
duolog fault pause-chaos
duolog fault resume-chaos
duolog fault znode /app/leader
duolog fault children /app/workers 3
duolog fault sessions
duolog fault leader orders 0
duolog fault wait-isr orders
duolog fault wait-consumed billing orders
duolog fault wait-members billing 2
duolog fault requests Produce --count 1
duolog fault findings
duolog cluster describe -b kafka.example:9092
duolog cluster health --brokers 3 --wait 1m
duolog cluster settings -c log.retention.ms=7d
duolog cluster balance --execute
duolog cluster elect-leaders orders
duolog topic create orders -p 6 -c retention.ms=7d
duolog topic list --json
duolog topic describe orders --all-settings
duolog topic alter orders -c retention.ms=7d -c max.message.bytes=5MB
duolog topic alter orders --replication-factor 3
duolog topic copy orders orders-backup
duolog topic copy orders-dead --to-origin --since 2h
duolog topic count orders --search paid
duolog topic refusals
duolog topic delete --match 'test-*' --execute
duolog topic delete orders --if-exists
duolog topic delete-records orders --before 7d --execute
echo 'tea:3' | duolog produce orders -K :
duolog produce orders --whole-files order.json
duolog consume orders --exit
duolog consume orders -o @10m -f '%k %s\n'
duolog consume orders --search paid --newest 5
duolog group list --topic orders
duolog group describe billing shipping
duolog group reset-offsets billing --topic orders --to-datetime 2h --execute
duolog group reset-offsets billing-v2 --from-group billing --execute
duolog group export-offsets billing > billing.csv
duolog group delete billing
duolog group delete-offsets billing orders
duolog schema list
duolog schema get orders-value
duolog schema register orders-value order.avsc
duolog schema check orders-value order.avsc
duolog schema compatibility orders-value --set FULL
duolog schema delete orders-value 1
duolog reassign generate orders --brokers 1,2,3 > plan.json
duolog reassign execute plan.json --wait
duolog reassign verify plan.json
duolog reassign list
duolog reassign cancel plan.json
duolog aside list
duolog aside restore 1001 NAME --execute
duolog aside read 1001 NAME > saved.jsonl
duolog aside delete 1001 NAME
duolog transaction list --state Ongoing
duolog transaction describe --topic orders
duolog transaction abort payments-1
duolog user list
duolog user set ann --new-password-file ann.txt
duolog user delete ann
duolog acl list ann
duolog acl add ann --consumer --topic orders --group billing
duolog acl remove ann --producer --topic orders
duolog quota list
duolog quota set producer_byte_rate=1000000 --user ann
duolog quota remove --user ann
duolog secure ./secrets --host kafka.example
duolog top --interval 5s
duolog console --read-only -b kafka.example:9092
duolog registry --port 8081
duolog zk ls -l /brokers/ids
duolog zk get /app/config
duolog zk stat /app/config
duolog zk watch -R /app
duolog zk tree /app
duolog zk getacl /app
duolog zk count /app
duolog zk ephemerals
duolog zk whoami --digest-file login.txt
duolog zk sync
duolog zk set /app/config blue
duolog zk create -p /app/config green
duolog zk cp /app /app --to zk.example:2181
duolog zk rm -r /app
duolog zk setacl /app world:anyone:ra
duolog zk multi changes.txt
duolog zk lock /locks/backup -- ./backup.sh
duolog zk reconfig --remove 3
duolog zk quota set /app -N 1000
duolog zk quota list /app
duolog zk quota del /app
duolog zk status --all --wait 30
duolog profile set staging -b kafka.example:9093 --sasl-plain-username ann
duolog profile list
duolog profile use staging
duolog profile delete staging
duolog completion bash > ~/.duolog-completion
"""
_MAX_SHOWN: Final = 3


def examples_of(command: str) -> list[str]:
    """Return examples of a command such as `duolog topic create`, or else of its parent."""
    found = re.findall(rf"(?m)^(?:.* \| )?{re.escape(command)}(?: .*)?$", _EXAMPLES)
    if not found and command.count(" ") > 1:
        return examples_of(command.rpartition(" ")[0])
    return found[:_MAX_SHOWN]

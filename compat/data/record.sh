#!/usr/bin/env bash
# Records the data directories of a release for crates/danube/tests/stored_data.
#
#   compat/data/record.sh PATH/TO/danube COMMIT SCENARIO...
#
# The scenarios are standalone, secured, tasks, histories, sqs, webhooks, edge, cluster, replicated, subscriptions,
# schemas, deltas, events, steps, backup, sessions, workflows, replicated_events and outbox. They need curl, jq,
# mosquitto_pub and python3. For the last six, python3 must import the release's `danube_tasks`. `outbox` also needs
# psycopg, and PostgreSQL's programs in POSTGRES_BIN. `split_queue` and `split_steps` need a debug build of 0.4.0.
#
# Each scenario becomes compat/data/COMMIT/SCENARIO.tar.gz. The archive has the directories as the release
# left them, and `observed/`: `danube ctl` commands (N.args) with what the release printed for them (N.json).
# Recorded archives never change. Nothing in them may expire, because they are opened years later.
# The step log of a dead task cannot be kept that long, so its tests set the clock by the file `recorded-at`.
set -euo pipefail
danube=$(realpath "$1")
scripts=$(realpath "$(dirname "$0")")
archives=$scripts/$2
shift 2

# Clusters and webhooks store addresses, so their tests use the same ones.
net=127.251.41
export DANUBE_EXTRA_ADMIN_ADDR=off
pids=()
access=()
scheme=http
trap 'kill -9 "${pids[@]}" 2>/dev/null || true' EXIT

ctl() { "$danube" ctl --endpoint "$scheme://$net.1:21650" "${access[@]}" "$@" >"${output:-/dev/null}"; }
produce() { "$danube" produce -s "$scheme://$net.1:21650" "${access[@]}" -i 0 "$@" >/dev/null; }
consume() { "$danube" consume -s "$scheme://$net.1:21650" "${access[@]}" "$@" >/dev/null; }

observe() {
  observed=$((observed + 1))
  echo "$*" >"observed/$observed.args"
  output=observed/$observed.json ctl "$@" --output json
}

post() { curl --silent --show-error --fail-with-body --noproxy '*' "http://$net.1:21080$1" --data "${@:2}"; }

# Waits until the JSON output of a `danube ctl` command satisfies a jq filter.
until_json() { # filter, command
  until output=/dev/stdout ctl "${@:2}" --output json | jq --exit-status "$1" >/dev/null; do sleep 0.5; done
}

launch() { # number, data directory, more flags
  "$danube" start --broker-addr "$net.$1:21650" --http-addr "$net.$1:21080" --config-file "${config:-danube.yml}" \
    --data-dir "${@:2}" >"ready-$1" 2>>broker.log &
  pids[$1]=$!
}
await() { until grep -qs 'danube ready' "ready-$1"; do kill -0 "${pids[$1]}"; sleep 0.1; done; rm "ready-$1"; }
crash() { kill -KILL "${pids[$1]}"; wait "${pids[$1]}" 2>/dev/null || true; unset "pids[$1]"; }
start() { launch 1 data --admin-addr "$net.1:21051" "$@"; await 1; }
stop() { kill "-$1" "${pids[@]}"; wait "${pids[@]}" 2>/dev/null || true; pids=(); }

# Enough large messages to push everything before them out of the journal.
fill_journal() { produce -t "$1" -m "$(printf 'large message %.0s' {1..2900})" -c "$2"; sleep 5; }

standalone() {
  # The first release served administration on its own port only.
  ctl() { "$danube" ctl --endpoint "http://$net.1:21051" "$@" >"${output:-/dev/null}"; }
  start
  ctl namespaces create shop
  ctl namespaces set-policies shop --limit max_producers_per_topic=10
  local order='{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}'
  ctl schemas register orders --schema-type avro --schema "$order]}" --tags shop
  ctl schemas register orders --schema-type avro --schema "$order"',{"name":"note","type":"string","default":""}]}'
  ctl schemas set-compatibility orders --mode full
  ctl schemas register events --schema-type json_schema --schema '{"type":"object","required":["n"]}'
  ctl schemas register pings --schema-type protobuf --schema 'syntax = "proto3"; message Ping { int32 n = 1; }'
  ctl topics create /shop/events --intent event_stream --partitions 2
  ctl topics configure /shop/events --retention-time forever --limit max_publish_rate=5000
  ctl topics configure-schema /shop/events --subject events --validation-policy enforce --enable-payload-validation
  ctl topics create /default/live --intent realtime
  for name in ledger blobs deleted; do ctl topics create "/default/$name" --intent audit_log; done
  ctl topics create /default/jobs --intent task_queue
  ctl topics configure /default/jobs-dlq --retention-time forever
  ctl topics create-subscription /default/jobs -s workers --start earliest
  ctl topics create-subscription /default/ledger -s auditors --start earliest
  ctl topics set-dispatch-config /default/ledger -s auditors --max-unacked-messages 1
  ctl topics set-dispatch-config /default/jobs -s workers --max-unacked-messages 1
  ctl topics set-failure-policy /default/jobs -s workers --max-redelivery-count 1 \
    --base-redelivery-delay-ms 1 --ack-timeout-ms 300
  # More than 1,000 changes, so that the catalog has a snapshot and a log after it.
  for n in {1..1010}; do ctl topics configure /default/ledger --label "revision=$n"; done

  # These go into segments and the checkpoint.
  for n in {0..19}; do produce -t /default/ledger -n clerk -m "entry $n" --key "k$n" -a "n:$n"; done
  for n in {0..5}; do produce -t /shop/events --schema-subject events -m "{\"n\":$n}" --key "k$n"; done
  produce -t /default/deleted -m gone
  consume -t /default/ledger -m auditors --count 5
  produce -t /default/jobs -m "fails in a segment"
  consume -t /default/jobs -m workers --no-ack --timeout 2
  for n in 1 2 3; do produce -t /default/jobs -m "job $n"; done
  fill_journal /default/blobs 16
  stop TERM

  # These stay in the journal, which ends without a clean shutdown.
  start
  for n in {20..24}; do produce -t /default/ledger -n clerk -m "entry $n" --key "k$n" -a "n:$n"; done
  produce -t /default/ledger -n teller -m "entry 25" --key k25 -a n:25
  consume -t /default/jobs -m workers --count 1
  ctl topics set-failure-policy /default/jobs -s workers --max-redelivery-count 5 --ack-timeout-ms 60000
  # A consumer is killed while it holds `job 2`, which counts as an attempt.
  timeout --foreground -s KILL 3 "$danube" consume -s "http://$net.1:21650" -t /default/jobs -m workers --no-ack || true
  ctl topics delete /default/deleted
  for topic in /default/ledger /default/blobs /default/jobs-dlq /shop/events; do
    observe topics peek "$topic" -n 100
  done
  observe topics peek /default/ledger -s auditors -n 100
  observe topics peek /default/jobs -s workers -n 100
  observe topics get-failure-policy /default/jobs -s workers
  observe topics get-dispatch-config /default/ledger -s auditors
  observe topics get-schema-config /shop/events
  observe namespaces policies shop
  observe schemas list-subjects
  observe schemas versions orders
  observe schemas get-compatibility orders
  for subject in orders events pings; do observe schemas get --subject "$subject"; done
  observe metadata list /topics
  sleep 2
  stop KILL
}

secured() {
  local flags=(--auth-mode auto-tls)
  launch 1 data "${flags[@]}" && await 1
  scheme=https
  access=(--ca data/tls/ca.pem --token-file data/tls/bootstrap_admin.token)
  ctl namespaces create shop
  ctl topics create /shop/orders --intent audit_log
  ctl security roles create support --permissions Lookup,ReadPayload
  ctl security bindings create helpdesk --principal-type service_account --principal-name helpdesk \
    --roles support --scope namespace --resource shop
  ctl security bindings create former --principal-type service_account --principal-name former \
    --roles support --scope namespace --resource shop
  for subject in helpdesk former; do
    DANUBE_JWT_SECRET_KEY=$(cat data/tls/jwt.secret) \
      output=$subject.token ctl security tokens create --subject "$subject" --ttl 36500d
  done
  sleep 1
  ctl security tokens revoke --subject former
  produce -t /shop/orders -m "order 0"
  observe security roles list
  observe security bindings list
  observe topics peek /shop/orders
  stop TERM
}

tasks() {
  launch 1 data && await 1
  ctl topics create /default/jobs --intent task_queue
  ctl topics create /default/blobs --intent audit_log
  ctl topics configure /default/jobs --queue concurrency_per_key=4 --queue dedup_window=36500d
  ctl topics create-subscription /default/jobs -s workers
  ctl topics publish /default/jobs -m "done once" -a x-danube-dedup-key=once
  consume -t /default/jobs -m workers --count 1
  ctl topics publish /default/jobs -m parked
  ctl tasks park /default/jobs@1 --reason "needs approval"
  ctl topics publish /default/jobs -m delayed -a x-danube-deliver-at-ms=4102444800000
  fill_journal /default/blobs 12
  ctl topics publish /default/jobs -m cancelled
  ctl tasks cancel /default/jobs@3
  ctl topics publish /default/jobs -m ordinary
  ctl topics publish /default/jobs -m urgent -a x-danube-priority=urgent
  ctl tasks schedule /default/blobs yearly --cron "0 0 1 1 *" --timezone Europe/Vienna -m report
  for offset in 1 2 4 5; do observe tasks get "/default/jobs@$offset"; done
  observe tasks schedules /default/blobs
  sleep 2
  stop KILL
}

# Leases the next message of a subscription, and settles it with a request in which RECEIPT stands for its receipt.
settle_next() { # topic, subscription, request
  local receipt
  receipt=$(post "/v1/topics/default/$1:pull" '{"subscription":"'"$2"'","worker":"ada","wait_ms":30000}' |
    jq --exit-status '.messages[0].receipt')
  post /v1/settle "${3//RECEIPT/$receipt}" | jq --exit-status '.stale == []' >/dev/null
}
work() { settle_next jobs workers "$1"; }

# Creates /default/jobs with tasks that have succeeded, succeeded at the second attempt, and failed.
finish_tasks() {
  ctl topics create /default/jobs --intent task_queue
  ctl topics configure /default/jobs --queue keep_finished=36500d
  ctl topics configure /default/jobs-dlq --retention-time forever
  ctl topics create-subscription /default/jobs -s workers
  ctl topics set-failure-policy /default/jobs -s workers --base-redelivery-delay-ms 1
  ctl tasks submit /default/jobs -m succeeds
  work '{"ack":[{"receipt":RECEIPT,"result":{"text":"{\"n\":0}","content_type":"application/json"}}]}'
  ctl tasks submit /default/jobs -m flaky
  work '{"extend":[{"receipt":RECEIPT,"status":"half"}],
    "nack":[{"receipt":RECEIPT,"error":{"type":"IOError","message":"no paper","traceback":"line 1"}}]}'
  work '{"ack":[{"receipt":RECEIPT,"result":{"base64":"/wA="}}]}'
  ctl tasks submit /default/jobs -m fails
  work '{"nack":[{"receipt":RECEIPT,"error":{"type":"ValueError","message":"no such order","permanent":true}}]}'
  until_json 'length == 1' topics peek /default/jobs-dlq
}

histories() {
  launch 1 data && await 1
  ctl topics create /default/blobs --intent audit_log
  finish_tasks
  fill_journal /default/blobs 12
  # These stay in the journal. The last task is unfinished, and has a failed attempt and a checkpoint.
  post /v1/topics/default/jobs:batch '{"producer":"shop","sequence":1,"messages":[{"text":"late"},{"text":"open"}]}' >/dev/null
  work '{"ack":[{"receipt":RECEIPT,"result":{"text":"in the journal"}}]}'
  work '{"extend":[{"receipt":RECEIPT,"checkpoint":"c3RlcCAx"}],"nack":[{"receipt":RECEIPT,"error":{"message":"try again"}}]}'
  for offset in 0 1 2 3; do observe tasks get "/default/jobs@$offset"; done
  for offset in 0 1 3; do observe tasks result "/default/jobs@$offset"; done
  observe tasks list --topic /default/jobs --state failed
  sleep 2
  stop KILL
}

sqs() {
  action() { # name, queue, more parameters
    post / "{\"QueueName\":\"$2\",\"QueueUrl\":\"http://$net.1:21080/000000000000/$2\"${3:+,$3}}" \
      --header "X-Amz-Target: AmazonSQS.$1" --header 'Content-Type: application/x-amz-json-1.0' >"${output:-/dev/null}"
  }
  receive() { output=/dev/stdout action ReceiveMessage "$1" '"WaitTimeSeconds":20,"VisibilityTimeout":'"$2" |
    jq --exit-status '.Messages[0].ReceiptHandle'; }
  launch 1 data && await 1
  ctl topics create /default/blobs --intent audit_log
  action CreateQueue failed
  action CreateQueue orders '"tags":{"team":"shop"},"Attributes":{"VisibilityTimeout":"600","MaximumMessageSize":"2048",
    "RedrivePolicy":"{\"deadLetterTargetArn\":\"arn:aws:sqs:us-east-1:000000000000:failed\",\"maxReceiveCount\":2}"}'
  action CreateQueue steps.fifo '"Attributes":{"FifoQueue":"true","ContentBasedDeduplication":"true"}'
  action SendMessage orders '"MessageBody":"deleted"'
  action DeleteMessage orders "\"ReceiptHandle\":$(receive orders 600)"
  action SendMessage orders '"MessageBody":"dead"'
  for _ in 1 2; do receive orders 1 >/dev/null; done
  until_json 'length == 1' topics peek /default/failed
  action SendMessage orders '"MessageBody":"delayed","DelaySeconds":2000000000'
  for n in 0 1; do action SendMessage steps.fifo "\"MessageBody\":\"step $n\",\"MessageGroupId\":\"g\""; done
  fill_journal /default/blobs 12
  action SendMessage steps.fifo '"MessageBody":"step 2","MessageGroupId":"g"'
  output=sent.json action SendMessage orders '"MessageBody":"received once","MessageAttributes":{
    "colour":{"DataType":"String","StringValue":"red"},"count":{"DataType":"Number.int","StringValue":"3"},
    "seal":{"DataType":"Binary","BinaryValue":"/wA="}}'
  receive orders 1 >/dev/null
  for queue in orders steps.fifo; do
    output=$queue.json action GetQueueAttributes $queue '"AttributeNames":["All"]'
    observe topics get-failure-policy "/default/$queue" -s sqs
  done
  observe topics peek /default/failed
  sleep 3
  stop KILL
}

webhooks() {
  net=127.251.43
  echo "http: {push_hosts: ['$net.1:21900']}" >>danube.yml
  # The endpoint accepts only the message `delivered`.
  python3 -c '
import http.server, pathlib, sys
class Endpoint(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        pathlib.Path("webhook-id").write_text(self.headers.get("webhook-id", ""))
        self.send_response(204 if body == b"delivered" else 503)
        self.send_header("Retry-After", "10")
        self.end_headers()
http.server.HTTPServer((sys.argv[1], 21900), Endpoint).serve_forever()' "$net.1" 2>endpoint.log &
  pids[0]=$!
  until curl --silent --noproxy '*' "http://$net.1:21900" --data delivered; do sleep 0.1; done
  launch 1 data && await 1
  printf 'a secret only for this test' | base64 >webhook.secret
  ctl topics create /default/jobs --intent task_queue
  ctl topics create-subscription /default/jobs -s notify --type exclusive \
    --push-url "http://$net.1:21900/jobs?tenant=shop" --push-secret-file webhook.secret
  ctl topics set-failure-policy /default/jobs -s notify --max-redelivery-count 30
  ctl topics publish /default/jobs -m delivered
  ctl topics publish /default/jobs -m refused -k order-7 -a colour=red
  until grep -q ' 503 ' endpoint.log; do sleep 0.1; done
  observe topics get-failure-policy /default/jobs -s notify
  observe metadata get /topics/default/jobs/subscriptions/notify/webhook
  sleep 2
  stop KILL
  rm endpoint.log
}

# Broker 1 is the cluster, and broker 2 its edge.
edge() {
  cat danube.yml - >edge.yml <<<'mqtt: {topic_mappings: [{mqtt_pattern: "#", danube_topic: /plant/readings,
  schema_subject: reading, validation_policy: enforce}]}'
  start_edge() {
    config=edge.yml launch 2 edge --mode edge --edge-name plant --cloud-endpoint "http://$net.1:21650" --mqtt-addr "$net.2:21883"
    await 2
  }
  at_edge() { "$danube" ctl --endpoint "http://$net.2:21650" "$@"; }
  measure() { for n in "$@"; do mosquitto_pub -h "$net.2" -p 21883 -i sensor -q 1 -t line-1 -m "{\"n\":$n}"; done; }
  launch 1 data && await 1
  ctl namespaces create plant
  ctl schemas register reading --schema-type json_schema --schema '{"type":"object","required":["n"]}'
  ctl topics create /plant/readings --intent audit_log
  # An exporter keeps its offsets in its tables. The broker has only this subscription.
  ctl topics create-subscription /plant/readings -s lakehouse --start earliest
  start_edge
  at_edge topics configure /plant/readings --retention-time forever >/dev/null
  measure 0 1 2
  until_json 'length == 3' topics peek /plant/readings
  ctl topics seek /plant/readings -s lakehouse --to offset:2
  observe topics peek /plant/readings
  observe topics peek /plant/readings -s lakehouse
  sleep 2
  # The backlog is in two runs, because each start begins one.
  crash 1
  measure 3 4
  crash 2
  start_edge
  measure 5 6
  stop KILL
}

launch_seed() { launch "$1" "data-$1" --raft-addr "$net.$1:21750" --seed-nodes "$net.1:21750,$net.2:21750,$net.3:21750"; }
until_healthy() { until_json '.health == "healthy"' cluster status; until_json '.total == 0' brokers moves; }

cluster() {
  for n in 1 2 3; do launch_seed $n; done
  for n in 1 2 3; do await $n; done
  mkdir store
  # The catalog stores this path. It finds the store wherever the archive is unpacked.
  ctl cluster storage shared-fs --root /proc/self/cwd/store
  for name in a b c; do
    ctl topics create "/default/$name" --intent audit_log --persistence tier
    ctl topics create-subscription "/default/$name" -s auditors
    for n in 0 1 2; do produce -t "/default/$name" -m "$name $n"; done
    consume -t "/default/$name" -m auditors --count 1
  done
  fill_journal /default/a 12
  for name in a b c; do
    observe topics peek "/default/$name" -n 100
    observe topics peek "/default/$name" -s auditors -n 1
  done
  # The store gets a copy of the catalog every 10 s.
  sleep 12
  stop INT
}

replicated() {
  net=127.251.42
  id_of() { "$danube" ctl --endpoint "http://$net.$1:21650" cluster status --output json | jq .consensus.self_node_id; }
  # One publish at a time, so that each is an entry of the replicas' Raft logs.
  publish() { for n in $(seq "$2" "$3"); do post "/v1/topics/default/$1:publish" "$1 $n" >/dev/null; done; }
  for n in 1 2 3; do launch_seed $n; done
  for n in 1 2 3; do await $n; done
  until_healthy
  # Each broker gets one of the topics.
  for name in a b c; do
    ctl topics create "/default/$name" --intent audit_log
    ctl topics create-subscription "/default/$name" -s auditors
    ctl topics set-dispatch-config "/default/$name" -s auditors --max-unacked-messages 1
  done
  for name in a b c; do publish $name 0 139; done

  # A fourth voter joins before the snapshots, and leaves after them. It holds replicas, but no topics.
  launch 4 data-4 --raft-addr "$net.4:21750" --join
  until ctl cluster add-node --node-addr "$net.4:21750"; do sleep 1; done
  await 4
  ctl cluster promote-node --node-id "$(id_of 4)"
  until_healthy
  for n in {1..1010}; do ctl topics configure /default/a --label "revision=$n"; done

  # A restart gives each group that broker 3 leads a new term.
  crash 3
  launch_seed 3 && await 3
  until_healthy
  ctl brokers rebalance
  until_healthy
  finish_tasks
  # The segments are blobs, and the checkpoints let the replicas take snapshots.
  for name in a b c; do fill_journal "/default/$name" 12; done

  # These membership changes stay in the Raft logs.
  ctl cluster remove-node --node-id "$(id_of 4)" --yes
  crash 4
  rm -r data-4
  until_healthy
  # These are only in Raft entries, and in their owners' journals.
  for name in a b c; do
    publish $name 140 149
    consume -t "/default/$name" -m auditors --count 5
  done
  ctl tasks submit /default/jobs -m open
  for name in a b c; do
    observe topics peek "/default/$name" --from earliest -n 1000
    observe topics peek "/default/$name" -s auditors -n 1
  done
  for offset in 0 1 2; do observe tasks get "/default/jobs@$offset"; done
  observe metadata get /topics/default/a/policy
  until_healthy
  stop KILL
}

# Records the tasks of steps_app.py, a paused queue, and two backups, which share the files that are sealed.
steps_and_backups() {
  ctl topics create /default/blobs --intent audit_log
  for name in agents searches orders paused; do ctl topics create "/default/$name" --intent task_queue; done
  for name in agents searches; do
    ctl topics configure "/default/$name" --queue keep_finished=36500d --queue keep_output=36500d
  done
  # The tests begin a day later, when only the copy for its retry is left of the dead task's log.
  ctl topics configure /default/orders --queue keep_finished=1h
  ctl topics configure /default/orders-dlq --retention-time forever
  cp "$scripts/steps_app.py" .
  python3 steps_app.py "http://$net.1:21650"
  fill_journal /default/blobs 12
  mkdir backups
  ctl cluster backup --to file:///proc/self/cwd/backups

  # These stay in the journal, and are only in the second backup.
  ctl tasks signal /default/agents@4 note yes
  ctl topics create-subscription /default/paused -s workers
  ctl topics pause /default/paused
  ctl topics publish /default/paused -m expired -a "x-danube-expires-at-ms=$(date -d '1 hour' +%s)000"
  ctl topics publish /default/paused -m held -a x-danube-expires-at-ms=4102444800000
  ctl cluster backup --to file:///proc/self/cwd/backups --every 30d
  for offset in 0 1 2 3 4; do observe tasks get "/default/agents@$offset"; done
  for offset in 0 1 2; do observe tasks output "/default/agents@$offset"; done
  for offset in 4 5; do observe tasks get "/default/searches@$offset"; done
  observe tasks result /default/agents@0
  observe topics peek /default/orders-dlq
  observe topics peek /default/blobs -n 100
  date +%s >recorded-at
  sleep 2
  stop KILL
}

steps() {
  launch 1 data && await 1
  steps_and_backups
}

backup() {
  net=127.251.44
  for n in 1 2 3; do launch_seed $n; done
  for n in 1 2 3; do await $n; done
  until_healthy
  steps_and_backups
}

# Takes the archive's only backup.
back_up() {
  mkdir backups
  ctl cluster backup --to file:///proc/self/cwd/backups
}

back_up_and_stop() {
  back_up
  sleep 2
  stop KILL
}

# A standalone broker raises its catalog to level 21 only for a feature that needs it, such as a name.
raise_level() {
  ctl topics create /default/named --intent task_queue
  ctl tasks submit /default/named -m first --task-name first
  sleep 2
}

# Records the names, sessions, deferred tasks and held workflows of sessions_app.py.
sessions() {
  launch 1 data && await 1
  ctl topics create /default/blobs --intent audit_log
  for name in invoices chats archives orders refunds receipts payments; do
    ctl topics create "/default/$name" --intent task_queue
    ctl topics configure "/default/$name" --queue keep_finished=36500d
  done
  cp "$scripts/sessions_app.py" .
  python3 sessions_app.py "http://$net.1:21650"
  fill_journal /default/blobs 12

  # These stay in the journal. No worker has seen them.
  ctl tasks signal /default/chats@name:unstarted message '"one"' --start '[]'
  ctl tasks submit /default/invoices -m '"third"' --task-name late
  for task in chats@{0..4} chats@name:{waiting,continued,ended,unstarted} invoices@name:finished orders@{0..2}; do
    observe tasks get "/default/$task"
  done
  for task in invoices@name:finished chats@name:ended; do observe tasks result "/default/$task"; done
  for name in archives refunds; do observe topics peek "/default/$name"; done
  # The state of a held task depends on the time, so the tests compare only parts of this.
  output=held.json ctl tasks get /default/payments@0 --output json
  back_up_and_stop
}

# Records subscriptions of each type and with each failure policy, which have finished some of the messages.
subscriptions() {
  subscribe() { # name, type, flags of its failure policy
    ctl topics create-subscription /default/events -s "$1" --type "$2"
    ctl topics set-failure-policy /default/events -s "$1" "${@:3}"
  }
  read_region() { # prefix of its keys, more flags
    consume -t /default/events -m regions --sub-type key-shared --consumer "$1" --key-filter "$1-*" "${@:2}"
  }
  launch 1 data && await 1
  raise_level
  ctl topics create /default/blobs --intent audit_log
  for name in events readings; do
    ctl topics create "/default/$name" --intent event_stream
    ctl topics configure "/default/$name" --retention-time forever
  done
  subscribe exclusive exclusive --ack-timeout-ms 600000
  subscribe failover failover --max-redelivery-count 7
  subscribe shared shared --backoff-strategy fixed --base-redelivery-delay-ms 1000
  subscribe regions key_shared --max-redelivery-count 9
  subscribe dead-letters shared --max-redelivery-count 0 --poison-policy dead_letter
  subscribe drops shared --max-redelivery-count 0 --poison-policy drop
  subscribe blocks exclusive --max-redelivery-count 0 --poison-policy block
  ctl topics set-dispatch-config /default/events -s blocks --max-unacked-messages 1
  ctl topics configure /default/events-dlq --retention-time forever
  ctl topics create-subscription /default/readings -s sparse
  ctl topics set-failure-policy /default/readings -s sparse --ack-timeout-ms 600000
  ctl topics set-dispatch-config /default/readings -s sparse --max-unacked-messages 10000
  # The catalog has both filters before the first message.
  for region in eu us; do read_region $region --timeout 1; done
  for n in 0 2 4 6 8; do
    produce -t /default/events -m "event $n" --key "eu-$n"
    produce -t /default/events -m "event $((n + 1))" --key "us-$((n + 1))"
  done
  python3 "$scripts/subscriptions_app.py" "http://$net.1:21080"
  read_region eu --count 3
  until_json 'length == 1' topics peek /default/events-dlq
  fill_journal /default/blobs 12
  ls data/wal/progress-*.log >/dev/null

  # These stay in the journal.
  read_region us --count 1
  consume -t /default/readings -m sparse --count 1
  for name in exclusive failover shared regions dead-letters drops blocks; do
    observe topics get-failure-policy /default/events -s $name
    observe topics peek /default/events -s $name -n 100
  done
  observe metadata get /topics/default/events/subscriptions/regions
  observe topics peek /default/events-dlq
  back_up_and_stop
}

# Records subjects of each schema type, and topics with a message of each version.
schemas() {
  register() { ctl schemas register "$1" --schema-type "$2" --schema "$3" "${@:4}"; }
  launch 1 data && await 1
  ctl topics create /default/blobs --intent audit_log
  local order='{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}'
  local note='{"name":"note","type":"string","default":""}'
  register Address avro '{"type":"record","name":"Address","fields":[{"name":"city","type":"string"}]}'
  register orders avro "$order]}" --tags shop --description "The first orders"
  register orders avro "$order,$note]}"
  register orders avro "$order,$note"',{"name":"to","type":["null","Address"],"default":null}]}'
  register orders avro "$order,$note"',{"name":"deleted","type":"long","default":0}]}'
  ctl schemas delete orders --version 4 --confirm
  ctl schemas set-compatibility orders --mode full
  register events json_schema '{"type":"object","properties":{"id":{"type":"integer"}},"required":["id"]}'
  register events json_schema '{"type":"object","properties":{"id":{"type":"number"}},"required":["id"]}'
  ctl schemas set-compatibility events --mode backward --json-level strict
  register pings protobuf 'syntax = "proto3"; message Ping { int32 id = 1; }'
  register pings protobuf 'syntax = "proto3"; message Ping { int32 id = 1; string note = 2; }'
  ctl schemas set-compatibility pings --mode full --protobuf-level json
  for type in string number bytes; do ctl schemas register $type --schema-type $type; done
  local subjects=(orders events pings string number bytes)
  for subject in "${subjects[@]}"; do
    ctl topics create "/default/$subject" --intent audit_log
    ctl topics configure-schema "/default/$subject" --subject "$subject" --validation-policy enforce --enable-payload-validation
  done
  for subject in orders events pings; do ctl topics publish "/default/$subject" --schema-subject $subject --schema-version 1 -m '{"id":1}'; done
  fill_journal /default/blobs 12

  # These stay in the journal.
  for subject in orders events pings; do
    ctl topics publish "/default/$subject" --schema-subject $subject --schema-version 2 -m '{"id":2,"note":"new"}'
    observe schemas get-compatibility $subject
    for version in 1 2; do observe schemas get --subject $subject --version $version; done
  done
  ctl topics publish /default/orders -m '{"id":3,"note":"far","to":{"city":"Linz"}}'
  for subject in string number bytes; do ctl topics publish "/default/$subject" -m 1234; done
  observe schemas list-subjects
  for subject in "${subjects[@]}"; do
    observe schemas versions "$subject"
    observe schemas get --subject "$subject"
    observe topics get-schema-config "/default/$subject"
    observe topics peek "/default/$subject"
  done
  back_up_and_stop
}

# Records shared storage with a catalog of so many topics that its last changes are stored as deltas.
deltas() {
  launch 1 data && await 1
  raise_level
  printf '{name: /default/t%s, intent: audit_log},' {1..1010} | sed 's/.*/topics: [&]/' >topics.yml
  ctl apply -f topics.yml
  mkdir store
  ctl cluster storage shared-fs --root /proc/self/cwd/store
  # The store gets a copy of the catalog every 10 s.
  sleep 12
  ctl topics delete /default/t1
  ctl topics configure /default/t2 --label changed=yes
  sleep 12
  ctl namespaces create shop
  ctl schemas register events --schema-type json_schema --schema '{"type":"object"}'
  ctl topics create /shop/orders --intent audit_log --persistence tier
  ctl topics create-subscription /shop/orders -s auditors
  for n in 0 1; do produce -t /shop/orders -m "order $n"; done
  consume -t /shop/orders -m auditors --count 1
  observe metadata get /topics/default/t2/policy
  observe schemas get --subject events
  observe topics peek /shop/orders
  sleep 12
  stop KILL
  rm -r data topics.yml
}

# Acknowledges or fails the next messages of a subscription, one for each outcome.
settle_each() { # topic, subscription, outcomes
  local -A requests=([ack]='{"ack":[RECEIPT]}' [fail]='{"nack":[{"receipt":RECEIPT,"reason":"no paper"}]}')
  for outcome in "${@:3}"; do settle_next "$1" "$2" "${requests[$outcome]}"; done
}

# Erases purged, deleted and expired messages, and a cancellation's reason. Each of them has the text `erased-`.
erase_data() {
  ctl cluster wal --erase-after 10s
  for name in chats deleted; do ctl topics create "/default/$name" --intent audit_log; done
  ctl topics create /default/readings --intent event_stream
  ctl topics configure /default/readings --retention-time 1s
  ctl topics create /default/cancelled --intent task_queue
  ctl topics configure /default/cancelled --queue keep_finished=1s
  ctl topics create-subscription /default/cancelled -s workers
  for message in erased-0 erased-1 purged-2 kept-3; do ctl topics publish /default/chats -m $message; done
  for name in deleted readings cancelled; do ctl topics publish "/default/$name" -m "erased-$name"; done
  ctl tasks cancel /default/cancelled@0 --reason erased-reason
  ctl topics purge /default/chats --up-to offset:2 --yes
  ctl topics delete /default/deleted
  while grep --recursive --quiet erased- data*; do sleep 2; done
  # What follows stays in the Raft logs.
  ctl cluster wal --erase-after 1h
}

# Each of these topics is newer than its pattern's subscription, except /default/depots/old.
record_patterns() {
  create_with_message() {
    ctl topics create "/default/$1" --intent event_stream
    ctl topics configure "/default/$1" --retention-time forever
    ctl topics publish "/default/$1" -m "$1"
  }
  create_with_message depots/old
  for name in depots shops; do consume -t "/default/$name/*" -m stock --timeout 3; done
  for name in depots shops; do create_with_message $name/new; done
}

record_blame() {
  ctl topics create /default/jobs --intent task_queue
  ctl topics configure /default/jobs --queue blame=reported --queue keep_finished=36500d
  ctl topics publish /default/jobs -m job
  echo 'templates: [{pattern: /default/agents/**, intent: task_queue, queue: {blame: reported, keep_finished: 36500d}}]' >agents.yml
  ctl apply -f agents.yml
  produce -t /default/agents/planner -m plan
  observe metadata get /topics/default/jobs/policy
  observe metadata get '/templates/%2Fdefault%2Fagents%2F**'
}

# Records erasure, patterns, `blame`, ordered and filtered subscriptions, and replayed dead letters.
record_events() {
  order() { ctl topics publish /default/orders -m "order $1" -a "type=$2"; }
  erase_data
  record_patterns
  record_blame
  ctl topics create /default/blobs --intent audit_log

  # The second entry blocks one subscription, and awaits its retry in the other.
  ctl topics create /default/ledger --intent audit_log --ordered
  for name in blocked retrying; do ctl topics create-subscription /default/ledger -s $name; done
  ctl topics set-failure-policy /default/ledger -s blocked --max-redelivery-count 0 --poison-policy block
  ctl topics set-failure-policy /default/ledger -s retrying --base-redelivery-delay-ms 1
  for n in 0 1 2 3; do ctl topics publish /default/ledger -m "entry $n"; done
  settle_each ledger blocked ack fail

  ctl topics create /default/orders --intent event_stream
  ctl topics configure /default/orders --retention-time forever
  ctl topics create-subscription /default/orders -s billing --ordered --filter type=placed,paid
  ctl topics create-subscription /default/orders -s shipping --filter type=paid
  ctl topics create-subscription /default/orders -s mail
  ctl topics set-failure-policy /default/orders -s billing --base-redelivery-delay-ms 1
  for name in shipping mail; do
    ctl topics set-failure-policy /default/orders -s $name --max-redelivery-count 0 --poison-policy dead_letter
  done
  ctl topics configure /default/orders-dlq --retention-time forever
  for n in 0 1 2; do order $n paid; done
  settle_each orders billing ack ack fail
  settle_each orders mail fail ack fail
  settle_each orders shipping ack fail ack
  until_json 'length == 3' topics peek /default/orders-dlq
  # Every subscription gets `order 0` again. The dead letter of `order 2` is not replayed.
  ctl topics replay-dlq /default/orders -s mail --limit 1 --yes
  order 3 viewed
  fill_journal /default/blobs 12

  # These stay in the journal.
  settle_each ledger retrying ack fail
  order 4 placed
  ctl topics replay-dlq /default/orders -s shipping --only-failed-subscription --yes
  order 5 paid
  ctl topics purge /default/chats --up-to offset:3 --yes
  for topic in chats readings orders orders-dlq; do observe topics peek "/default/$topic" --from earliest -n 100; done
  for name in blocked retrying; do observe topics peek /default/ledger -s $name; done
  for name in billing shipping mail; do observe metadata get "/topics/default/orders/subscriptions/$name"; done
  observe metadata get /topics/default/ledger/policy
  observe metadata get /cluster/config/wal
  date +%s >recorded-at
}

events() {
  launch 1 data && await 1
  record_events
  back_up
  # A backup begins with an erasure, so only this message is purged and still in the files.
  ctl topics create /default/drafts --intent audit_log
  ctl topics publish /default/drafts -m purged-draft
  ctl topics purge /default/drafts --yes
  sleep 2
  stop KILL
}

# Records the strict steps, withdrawals, patches and questions of workflows_app.py.
record_workflows() {
  for name in purchases refunds claims transfers; do
    ctl topics create "/default/$name" --intent task_queue
    ctl topics configure "/default/$name" --queue keep_finished=36500d
  done
  cp "$scripts/workflows_app.py" .
  python3 workflows_app.py "http://$net.1:21650"
  until_json '.tasks[0].state != "running"' tasks get /default/transfers@0
  for task in purchases@{0,1} claims@{0..2}; do observe tasks get "/default/$task"; done
}

workflows() {
  launch 1 data && await 1
  record_workflows
  back_up_and_stop
}

# Records a replicated cluster with what `events` and `workflows` have.
replicated_events() {
  net=127.251.45
  for n in 1 2 3; do launch_seed $n; done
  for n in 1 2 3; do await $n; done
  until_healthy
  record_events
  record_workflows
  until_healthy
  back_up_and_stop
}

# Starts the `cluster` of 0.2.0, without its topics and its store. Release 0.4.0 leaves its catalog at level 20, at which
# a queue moves without its other topics.
start_at_level_20() {
  tar --extract --gzip --file "$scripts/e7afb8c6/cluster.tar.gz" --exclude ./observed
  for n in 1 2 3; do FAULT_POINTS_FILE=$PWD/fault-points launch_seed $n; done
  for n in 1 2 3; do await $n; done
  until_healthy
  for name in a b c; do ctl topics delete "/default/$name"; done
  ctl cluster storage local --force
  until_healthy
  rm -r store
  for name in jobs children; do ctl topics create "/default/$name" --intent task_queue --persistence wal; done
  ctl topics configure /default/jobs --queue keep_finished=36500d
  ctl topics create-subscription /default/jobs -s workers
}

set_fault_points() { printf '%s\n' "$@" >fault-points.draft; mv fault-points.draft fault-points; }
owner_of() { output=/dev/stdout ctl topics list --output json | jq --raw-output ".[] | select(.topic == \"$1\") | .broker_id"; }

# Submits a task that spawns a child and waits for it, and waits until its step log has that many entries.
park_parent() { # its offset, entries
  ctl tasks submit /default/jobs -m parent
  work '{"record":[{"receipt":RECEIPT,"index":0,"name":"ask","spawn":{"topic":"/default/children","messages":[{"text":"child"}]}}],
    "park":[{"receipt":RECEIPT,"reason":"waiting for a child","timeout_ms":3000000000000,"seen":0,"outcomes":1}]}'
  until curl --silent --noproxy '*' "http://$net.1:21080/v1/tasks/default/jobs@$1:steps" | jq --exit-status ".len == $2" >/dev/null; do
    sleep 0.5
  done
}

# Kills the brokers once /default/jobs has left the broker whose id is in the file `former-owner`.
stop_when_split() {
  while [[ $(owner_of /default/jobs) == "$(cat former-owner)" ]]; do sleep 0.5; done
  until_json '.level == 20' cluster upgrade-status
  date +%s >recorded-at
  sleep 2
  stop KILL
  rm fault-points
}

# Records a queue that an unfinished unload has separated from its results, its steps and its dead letters.
split_queue() {
  start_at_level_20
  ctl tasks submit /default/jobs -m task
  work '{"ack":[{"receipt":RECEIPT,"result":{"text":"42"}}]}'
  park_parent 1 2
  observe tasks result /default/jobs@0
  owner_of /default/jobs >former-owner
  # The unload runs out of time during its first move, which is that of the queue.
  set_fault_points move.before_commit=pause
  until grep -q 'reached fault point `move.before_commit`' broker.log; do
    ctl brokers unload --broker-id "$(cat former-owner)" --max-parallel 1 --timeout-seconds 1 || true
  done
  set_fault_points move.after_copy=pause
  stop_when_split
}

# Records a queue without replicas that has left its steps behind. Its first task has an open child, and its second a
# pending spawn.
split_steps() {
  start_at_level_20
  ctl cluster replication --disable --force
  park_parent 0 2
  set_fault_points spawn.before_publish=pause move.before_companion=pause
  park_parent 1 1
  owner_of /default/jobs >former-owner
  ctl topics unload /default/jobs || true
  stop_when_split
}

outbox() {
  launch 1 data && await 1
  DANUBE_BIN=$danube PYTHONPATH=$scripts/../../interop/common:${PYTHONPATH:-} \
    python3 -B "$scripts/outbox_app.py" "http://$net.1:21650"
  stop KILL
}

mkdir -p "$archives"
for scenario in "$@"; do (
  work=$(mktemp -d)
  trap 'kill -9 "${pids[@]}" 2>/dev/null || true' EXIT
  cd "$work"
  mkdir observed
  observed=0
  echo 'storage: {journal_file_bytes: 131072}' >danube.yml
  "$scenario"
  rm broker.log
  tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9n >"$archives/$scenario.tar.gz"
  rm -r "$work"
) done

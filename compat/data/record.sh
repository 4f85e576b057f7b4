#!/usr/bin/env bash
# Records the data directories of a release for crates/danube/tests/stored_data.
#
#   compat/data/record.sh PATH/TO/danube COMMIT standalone secured tasks cluster
#
# Each scenario becomes compat/data/COMMIT/SCENARIO.tar.gz. The archive has the directories as the release
# left them, and `observed/`: `danube ctl` commands (N.args) with what the release printed for them (N.json).
# Recorded archives never change. Nothing in them may expire, because they are opened years later.
set -euo pipefail
danube=$(realpath "$1")
archives=$(realpath "$(dirname "$0")")/$2
shift 2

# Brokers of a cluster store each other's addresses, so the test uses the same ones.
net=127.251.41
pids=()
access=()
scheme=http
trap 'kill -9 "${pids[@]}" 2>/dev/null || true' EXIT

ctl() { "$danube" ctl --endpoint "$scheme://$net.1:6650" "${access[@]}" "$@" >"${output:-/dev/null}"; }
produce() { "$danube" produce -s "$scheme://$net.1:6650" "${access[@]}" -i 0 "$@" >/dev/null; }
consume() { "$danube" consume -s "$scheme://$net.1:6650" "${access[@]}" "$@" >/dev/null; }

observe() {
  observed=$((observed + 1))
  echo "$*" >"observed/$observed.args"
  output=observed/$observed.json ctl "$@" --output json
}

launch() { # number, data directory, more flags
  "$danube" start --broker-addr "$net.$1:6650" --http-addr "$net.$1:8080" --config-file danube.yml \
    --data-dir "${@:2}" >"ready-$1" 2>>broker.log &
  pids+=($!)
}
await() { until grep -qs 'danube ready' "ready-$1"; do kill -0 "${pids[@]}"; sleep 0.1; done; rm "ready-$1"; }
start() { launch 1 data --admin-addr "$net.1:50051" "$@"; await 1; }
stop() { kill "-$1" "${pids[@]}"; wait "${pids[@]}" 2>/dev/null || true; pids=(); }

# Enough large messages to push everything before them out of the journal.
fill_journal() { produce -t "$1" -m "$(printf 'large message %.0s' {1..2900})" -c "$2"; sleep 5; }

standalone() {
  # The first release served administration on its own port only.
  ctl() { "$danube" ctl --endpoint "http://$net.1:50051" "$@" >"${output:-/dev/null}"; }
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
  timeout --foreground -s KILL 3 "$danube" consume -s "http://$net.1:6650" -t /default/jobs -m workers --no-ack || true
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

cluster() {
  for n in 1 2 3; do
    launch $n "data-$n" --raft-addr "$net.$n:7650" --seed-nodes "$net.1:7650,$net.2:7650,$net.3:7650"
  done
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

#!/usr/bin/env bash
# In the guest: the cluster of the Compose file, through killed brokers.
source tests/hosts/checks.sh
source tests/hosts/images.sh

check "the images load" load_images
kafka=127.0.0.1:19092,127.0.0.1:29092
check "Compose starts" compose up --detach --no-build --wait
check "the cluster forms" eventually compose exec -T broker1 ringfence cluster wait
check "a replicated topic" compose exec -T broker1 ringfence topics create orders --partitions 3 --replication-factor 3
check "it takes records" put 1 100
check "a broker is killed" compose kill broker3
check "the others take records" put 101 200
check "the broker starts again" compose start broker3
check "it rejoins" eventually compose exec -T broker3 ringfence cluster wait
check "another is killed" compose kill broker1
kafka=127.0.0.1:29092,127.0.0.1:39092
check "every record is there" eventually has 200

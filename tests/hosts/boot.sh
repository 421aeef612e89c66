#!/usr/bin/env bash
# Runs in the guest at each boot: runs the job's script with BOOT as the number of that boot, and switches the guest off.
stty -F /dev/ttyS1 raw 115200
echo >>/var/lib/boots
sync
BOOT=$(wc -l </var/lib/boots) PATH=$PWD/bin:$PATH bash "tests/hosts/$(<script)"
status=$?
((status == 0)) || journalctl --no-pager --quiet --lines 40 | cut -c 1-300
echo "the job exited with $status"
sync
sleep 1
echo o >/proc/sysrq-trigger
sleep infinity

#!/bin/sh
# Stands in for Python in script.rs: for each round of the check, runs the job's train.py as a shell
# script. That gets the paths of the check's files as $spec and $report, and the round's $flags.
while [ $# -gt 0 ]; do
    case $1 in
    --spec-file) export spec="$2" ;;
    --report) export report="$2" ;;
    esac
    shift
done
script=$(sed 's/.*"script":"\([^"]*\)".*/\1/' "$spec")
while read -r flags; do
    flags=$flags server=$$ sh "$script" </dev/null
    # The answer is a wait status.
    code=$?
    echo $((code > 128 ? code - 128 : code * 256)) >&0
done

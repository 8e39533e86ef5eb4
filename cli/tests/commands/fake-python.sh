#!/bin/sh
# Stands in for Python in script.rs: runs the job's train.py as a shell script, which gets the
# paths of the check's files as $spec and $report.
while [ $# -gt 0 ]; do
    case $1 in
    --spec-file) export spec="$2" ;;
    --report) export report="$2" ;;
    esac
    shift
done
exec sh train.py

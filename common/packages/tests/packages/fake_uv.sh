#!/bin/sh
# Stands in for uv while packages are resolved. It logs its folder and arguments, and prints what
# the test has written. It fails, as `cat` does, if there is no such file.
echo "$(basename "$PWD"): $*" >> "$UV_TEST_FOLDER/calls"
case "$*" in
*"python find"*) exec cat "$UV_TEST_FOLDER/python-version" ;;
esac
if [ -f "$UV_TEST_FOLDER/error" ]; then
    cat "$UV_TEST_FOLDER/error" >&2
    exit 1
fi
exec cat "$UV_TEST_FOLDER/resolved"

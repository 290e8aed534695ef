
# Completes the names of keys. The store has 300 ms to answer.
complete -c revgate -n "__fish_seen_subcommand_from get put del cp mv ls watch history log diff revert export du top" -f -a '(timeout 0.3 revgate ls -- (string replace -r "[^/]*\$" "" -- (commandline -ct)) 2>/dev/null)'


# Completes the names of keys. The store has 300 ms to answer.
_revgate_keys() {
    if [[ $PREFIX == -* || ${words[CURRENT-1]} == --?* ]] || ((CURRENT < 3)) ||
        [[ ${words[2]} != (get|put|del|cp|mv|ls|watch|history|log|diff|revert|export|du|top) ]]; then
        _revgate "$@"
        return
    fi
    local -a names
    names=(${(f)"$(timeout 0.3 revgate ls -- "${PREFIX%"${PREFIX##*/}"}" 2>/dev/null)"})
    compadd -S '' -a names
}
compdef _revgate_keys revgate

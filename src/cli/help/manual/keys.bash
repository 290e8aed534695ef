
# Completes the names of keys. The store has 300 ms to answer.
_revgate_keys() {
    _revgate "$@"
    local word=${COMP_WORDS[COMP_CWORD]} previous=${COMP_WORDS[COMP_CWORD - 1]} name
    [[ $word != -* && $previous != --?* && $COMP_CWORD -gt 1 ]] || return 0
    case ${COMP_WORDS[1]} in
    get | put | del | cp | mv | ls | watch | history | log | diff | revert | export | du | top)
        compopt -o nospace
        COMPREPLY=()
        while IFS= read -r name; do
            [[ $name == "$word"* ]] && COMPREPLY+=("$(printf %q "$name")")
        done < <(timeout 0.3 revgate ls -- "${word%"${word##*/}"}" 2>/dev/null)
        ;;
    esac
}
complete -F _revgate_keys revgate

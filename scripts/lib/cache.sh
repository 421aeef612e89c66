# Sourced by common.sh: keeps installations and compiled dependencies in RINGFENCE_CACHE, which clones may share.
# shellcheck shell=bash

[[ ${RINGFENCE_CACHE:-/} == /* ]] || RINGFENCE_CACHE=$PWD/$RINGFENCE_CACHE
installations=${RINGFENCE_CACHE:-$PWD/target}/installations
cache_days=30
cache_versions=3

digest() {
    sha256sum | cut -c 1-16
}

# cached LINK INPUTS FUNCTION [ARGUMENT]...: links LINK, below target/, to a directory that `FUNCTION DIRECTORY ARGUMENT...` has filled.
# The key is the text INPUTS, the function's code and its arguments. The function must return its failures: `set -e` is off in it.
cached() {
    local link=$1 name=${1##*/target/} entry
    entry=$installations/${name//\//-}/$({ declare -f "$3" && uname -m && printf '%s\n' "${@:2}"; } | digest)
    mkdir -p "${entry%/*}" "${link%/*}" || return
    {
        flock 8 || return
        if [[ ! -e $entry.done || ! -d $entry ]]; then
            # Filled in place, because Python's and conda's environments cannot be moved.
            rm -rf "$link" "$entry.done" "$entry" && mkdir "$entry" && "$3" "$entry" "${@:4}" || return
        fi
        touch "$entry.done" || return
        [[ -L $link ]] || rm -rf "$link"
        ln -sfn "$entry" "$link" || return
    } 8>"${entry%/*}/lock"
    prune_installations
}

# prune_installations: removes those that are incomplete, long unused, or not among the last used of their name.
prune_installations() {
    local lock entry
    for lock in "$installations"/*/lock; do
        {
            flock --nonblock 8 || continue
            find "${lock%/*}" -maxdepth 1 -name '*.done' \( -mtime "+$cache_days" -delete -o -printf '%T@ %p\n' \) |
                sort -rn | sed "1,${cache_versions}d; s/^[^ ]* //" | xargs -rd '\n' rm
            for entry in "${lock%/*}"/*/; do
                [[ -e ${entry%/}.done ]] || rm -rf "$entry"
            done
        } 8>"$lock"
    done
}

# dependency_archive: its path for these compilers. Cargo's own hashes tell versions, features and profiles apart within it.
# Clones get copies, because in a shared build directory cargo would take one clone's crates for another's.
dependency_archive() {
    echo "$RINGFENCE_CACHE/dependencies/$({ rustc -vV && cc --version && protoc --version; } | digest).tar"
}

# restore_dependencies: starts a clone's development build from the cache.
restore_dependencies() {
    [[ -n ${RINGFENCE_CACHE:-} && ! -e target/debug ]] || return 0
    local archive partial
    archive=$(dependency_archive)
    # With dependencies from the future, cargo would rebuild our crates on every call.
    [[ -e $archive && $(stat -c %Y "$archive") -le $(date +%s) ]] || return 0
    partial=target/debug.$BASHPID
    mkdir -p "$partial"
    if ! tar -xf "$archive" -C "$partial" || [[ ! -e $partial/.cached-units ]]; then
        echo "cannot unpack $archive; compiling the dependencies instead" >&2
    else
        # This fails if a build has begun meanwhile.
        mv -T "$partial" target/debug 2>/dev/null || true
    fi
    rm -rf "$partial"
}

# dependency_units: the directory and time of each that cargo has finished here. Old ones drop out, which bounds the archive.
dependency_units() {
    find build -maxdepth 4 -path 'build/ringfence-*' -prune -o -path '*/fingerprint/*.json' -mtime "-$cache_days" -printf '%h %T@\n' |
        sed 's,/fingerprint , ,' | sort
}

# save_dependencies: replaces the archive if this clone has compiled a dependency.
save_dependencies() (
    [[ -n ${RINGFENCE_CACHE:-} && -d target/debug/build ]] || return 0
    archive=$(dependency_archive)
    mkdir -p "${archive%/*}" && cd target/debug && exec 7>>.cargo-lock 8>"${archive%/*}/lock" || return
    [[ ! -e $archive ]] || ! dependency_units | cmp -s - .cached-units || return 0
    flock --wait 30 7 && flock 8 || return
    find "${archive%/*}" -maxdepth 1 \( -name '*.tar.partial' -o -name '*.tar' -mtime "+$cache_days" \) -delete
    dependency_units >.cached-units
    # Cargo compares times, and only this format keeps their nanoseconds. The list comes last, to show that an archive is whole.
    awk '!seen[$1]++ { print $1 } END { print FILENAME }' .cached-units | tar -cf "$archive.partial" --format posix --files-from - &&
        sync "$archive.partial" && mv "$archive.partial" "$archive" && return
    rm -f .cached-units "$archive.partial"
    return 1
)

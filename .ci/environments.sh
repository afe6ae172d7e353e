# What the steps need: programs, servers, Pythons and virtual environments.
#
# Set $scratch to a temporary folder, and $versions to "pinned" or "latest".

declare -A PYTHONS=([oldest]=3.11 [newest]=3.14)
VENVS=$PWD/.ci-venvs

# Debian doesn't put nginx on an ordinary user's PATH.
export PATH=$PATH:/usr/sbin PIP_DISABLE_PIP_VERSION_CHECK=1
unset PYTHONDONTWRITEBYTECODE

fail() {
    echo "$*" >&2
    exit 1
}

# note_skipped TEXT: name something in the last line of the output.
note_skipped() {
    echo "Skipped: $*" >&2
    echo "$*" >>"$scratch/skipped"
}

skip_step() {
    note_skipped "$step ($*)"
    touch "$scratch/$step.skipped"
    exit 0
}

# provide NAME...: run .ci/setup if that is necessary and possible. Set $missing to the rest.
provide() {
    missing=$(.ci/setup --missing "$@")
    if [[ -n $missing ]] && ((EUID == 0)) && command -v apt-get >/dev/null; then
        # A server that inherited the step's output would keep the step from ending.
        .ci/setup "$@" >"$scratch/setup.log" 2>&1 || fail "$(<"$scratch/setup.log")"
        cat "$scratch/setup.log"
        missing=
    fi
}

# need_programs NAME...: skip the step without them.
need_programs() {
    provide "$@"
    [[ -z $missing ]] || skip_step "no $missing"
}

# want_programs NAME...: without one of them, only skip the tests that use it.
want_programs() {
    local name
    provide "$@"
    for name in $missing; do
        note_skipped "the tests that need $name"
        export VTRR_TEST_WITHOUT="${VTRR_TEST_WITHOUT:-} $name"
    done
}

# need_servers PYTHON: fail unless each server accepts our login, or has been switched off.
need_servers() {
    local name variable names=()
    provide postgres mariadb redis rabbitmq
    for name in postgres mariadb redis rabbitmq; do
        variable=VTRR_TEST_${name^^}
        if [[ ${!variable:-} == off ]]; then
            note_skipped "the tests that need $name"
            export VTRR_TEST_WITHOUT="${VTRR_TEST_WITHOUT:-} $name"
        else
            names+=("$name")
        fi
    done
    "$1" -m tests.services "${names[@]}"
}

# find_python VERSION: print the path of that Python, installing it from conda-forge if necessary.
find_python() {
    local candidate own=$VENVS/python$1
    for candidate in "python$1" {"${PYENV_ROOT:-$HOME/.pyenv}/versions/$1".*,"$own"}/bin/python; do
        "$candidate" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null && return
    done
    command -v micromamba >/dev/null || fail "Install Python $1 with its venv module, or micromamba."
    micromamba create -qy -p "$own" -c conda-forge "python=$1" >&2 || return
    echo "$own/bin/python"
}

# constraints_of NAME: print the path of the constraints for "oldest" or "newest".
constraints_of() {
    if [[ $versions == pinned ]]; then
        echo ".ci/constraints/$1.txt"
    else
        echo ".ci/constraints/$1.in"
    fi
}

# constraints_except NAME PACKAGES: the same, without the packages that match a regular expression.
constraints_except() {
    grep -viE "^($2)[=~>]" "$(constraints_of "$1")" >"$scratch/$step.constraints"
    echo "$scratch/$step.constraints"
}

# make_in NAME ARGUMENT...: run make with that environment instead of .venv.
make_in() {
    local base
    base=$(find_python "${PYTHONS[$1]}")
    make --silent VENV=".ci-venvs/$versions/$1" PYTHON="$base" CONSTRAINTS="$(constraints_of "$1")" \
        "${@:2}"
}

# use_environment NAME: create or update "oldest" or "newest", and set $python to its interpreter.
use_environment() {
    local extra=(--group docs hatchling) stamp=$VENVS/$versions/$1/.complete
    python=$VENVS/$versions/$1/bin/python
    make_in "$1" install
    if [[ $1 == newest && ! -e $stamp ]]; then
        can_build_mysqlclient && extra+=(mysqlclient)
        pip_install --constraint "$(constraints_of newest)" "${extra[@]}"
        [[ -n $missing ]] || touch "$stamp"
    fi
}

# mysqlclient has no wheels. Without it, the tests use PyMySQL.
can_build_mysqlclient() {
    provide gcc pkg-config libmariadb
    [[ -z $missing ]] && return
    note_skipped "mysqlclient (no $missing)"
    return 1
}

# pip_install ARGUMENT...: install packages for $python, which needs no pip of its own.
pip_install() {
    "$VENVS/$versions/newest/bin/python" -m pip --python "$python" install -qq --no-compile "$@"
}

# use_wheel VERSION EXTRAS ARGUMENT...: install our wheel and more in a temporary environment for
# that version of Python, and set $python to its interpreter.
use_wheel() {
    local base folder wheels
    use_environment newest
    if ! compgen -G "$scratch/dist/*.whl" >/dev/null; then
        "$python" -m build --no-isolation --outdir "$scratch/dist" >"$scratch/build.log" 2>&1 ||
            fail "$(<"$scratch/build.log")"
    fi
    wheels=("$scratch"/dist/*.whl)
    base=$(find_python "$1")
    folder=$(mktemp -d "$scratch/venv.XXXXXX")
    "$base" -m venv --without-pip "$folder"
    python=$folder/bin/python
    pip_install "${wheels[0]}$2" "${@:3}"
}

# use_conda_package SPECIFICATION: put the programs of a package from conda-forge first in PATH.
use_conda_package() {
    command -v micromamba >/dev/null || skip_step 'no micromamba'
    micromamba create -qy -p "$scratch/conda/$step" -c conda-forge "$1"
    chmod a+x "$scratch" # If we are root, a database runs as another user.
    PATH=$scratch/conda/$step/bin:$PATH
}

# together COMMAND COMMAND: run both at once, and print the second one's output last. This is for
# commands that keep only about one core busy.
together() {
    local first second status=0 log
    log=$(mktemp "$scratch/together.XXXXXX")
    # Background commands would otherwise ignore Ctrl-C.
    (trap - INT && $1) &
    first=$!
    (trap - INT && $2) >"$log" 2>&1 &
    second=$!
    wait "$first" || status=$?
    wait "$second" || status=$?
    cat "$log"
    return "$status"
}

# The steps of .ci/run. Each is a function named step_NAME, which prepares everything that it needs.

STEPS=(install lint docs wheel test contract smoke compat)
ALL_STEPS=(releases extended beat unsent selection)
FULL_STEPS=(
    upgrade browser liteworks reliable-enqueue fresh all-stores standalone windows
    django-slack documents
    oldest django-5.2 django-6.0 python-3.12 python-3.13 python-3.15 celery-5.4 redis-py
    psycopg2 server-side-binding pymysql
    mysql postgresql valkey
)

# A deadlocked test can ignore its timeout. This then prints its stacks and ends its process.
STOP_DEADLOCKS=(
    --max-worker-restart 0 -o faulthandler_timeout=400 -o faulthandler_exit_on_timeout=true
)
PYTEST=(-m pytest --numprocesses auto "${STOP_DEADLOCKS[@]}")

prepare_tests() {
    need_servers "$python"
    want_programs redis-server initdb mariadb-install-db pgbouncer nginx openssl curl
}

# database_servers: list those that are not turned off.
database_servers() {
    [[ ${VTRR_TEST_POSTGRES:-} == off ]] || echo postgres
    [[ ${VTRR_TEST_MARIADB:-} == off ]] || echo mariadb
}

# marked_paths EXPRESSION: list the files that use the expression's first marker, and the folders
# whose conftest.py does. Others take time to collect, and may import a package that is missing.
marked_paths() {
    grep -rlwF --include='*.py' "mark.${1%% *}" tests | sed 's,/conftest\.py$,,' | sort
}

# run_tests ARGUMENT...: run pytest with $python.
run_tests() (
    local copy
    prepare_tests
    if [[ $python == "$scratch"/* ]]; then # The checkout's package must not hide the wheel's.
        copy=$(mktemp -d "$scratch/tests.XXXXXX")
        cp -r pyproject.toml README.md CHANGELOG.md manage.py docs example_project tests "$copy"
        cd "$copy"
    fi
    "$python" "${PYTEST[@]}" "$@"
)

# quick_tests NAME: run "make test" in "oldest" or "newest".
quick_tests() {
    use_environment "$1"
    prepare_tests
    make_in "$1" test ARGS="${STOP_DEADLOCKS[*]}"
}

# marked_tests EXPRESSION ARGUMENT...: run the tests that match "MARKER" or "MARKER and ...".
marked_tests() {
    local paths expression=$1
    mapfile -t paths < <(marked_paths "$1")
    [[ $step == documents ]] || expression+=' and not documents' # Only that step has their libraries.
    run_tests -m "$expression" "${@:2}" "${paths[@]}"
}

# -- For every change --------------------------------------------------------------------

step_install() {
    use_environment newest
}

step_lint() {
    use_environment newest
    make_in newest lint
}

step_docs() {
    use_environment newest
    make_in newest docs
}

step_wheel() {
    local url
    use_wheel "${PYTHONS[oldest]}" '' --constraint "$(constraints_of oldest)"
    "$python" -I -W error .ci/smoke.py # -I keeps the checkout out of sys.path.

    provide redis
    if ! can_build_mysqlclient || [[ ${VTRR_TEST_REDIS:-} == off ]]; then
        note_skipped 'the wheel with all extras'
        return
    fi
    use_wheel "${PYTHONS[newest]}" '[all]' psycopg-binary --constraint "$(constraints_of newest)"
    url=$("$python" -c 'from tests.services import SERVICES; print(SERVICES["redis"].url("redis"))')
    "$python" -I -W error .ci/smoke.py "$url"
}

step_test() {
    quick_tests newest
}

# run_compat RELEASES: run the checker, and leave out the checks that pass and the accepted breaks.
run_compat() {
    [[ -d ../shared/compat ]] || skip_step 'no ../shared/compat'
    # The checker has its own addresses and logins.
    [[ -z ${VTRR_TEST_POSTGRES:-}${VTRR_TEST_MARIADB:-} ]] || skip_step 'it needs the default servers'
    use_environment newest
    need_servers "$python"
    need_programs redis-server
    COMPAT_RELEASES=$1 ../shared/compat/run "$python" | grep -vE ': ok$|^  accepted: '
}

step_compat() {
    run_compat latest
}

# The step "test" has run the cases that are not extended.
step_contract() {
    use_environment newest
    VTRR_TEST_ALL_STORES=1 run_tests -m 'extended and not slow' tests/contract
}

# Unlike "-m smoke", this fails if a listed test no longer exists.
step_smoke() {
    local tests
    mapfile -t tests < <(grep '^tests/' tests/smoke.txt)
    use_environment newest
    run_tests "${tests[@]}"
}

# -- In all ------------------------------------------------------------------------------

step_selection() {
    use_environment newest
    "$python" .ci/check_selection.py 'not slow'
}

step_releases() {
    run_compat all
}

step_extended() {
    local elsewhere='smoke or slow or beat or browser or documents or windows or liteworks'
    use_environment newest
    run_tests -m "extended and not ($elsewhere)" --ignore tests/contract
}

step_beat() {
    use_environment oldest
    marked_tests 'beat and not slow' --numprocesses 2
}

step_unsent() {
    local database
    use_environment newest
    for database in $(database_servers); do
        VTRR_TEST_RELIABLE_ENQUEUE=$database run_tests --numprocesses 2 tests/queues/unsent
    done
}

# -- Only in full ------------------------------------------------------------------------

step_upgrade() {
    need_programs initdb redis-server
    use_environment newest
    "$python" -m tests.upgrade
}

step_browser() {
    need_programs chromium chromedriver
    use_environment newest
    marked_tests 'browser and not slow'
}

step_liteworks() {
    use_environment newest
    marked_tests 'liteworks and extended and not slow'
}

step_reliable-enqueue() {
    local database redis=(-m 'not (slow or beat)' -k redis)
    use_environment newest
    for database in $(database_servers); do
        VTRR_TEST_RELIABLE_ENQUEUE=$database run_tests "${redis[@]}" tests/combined
    done
}

# What a new clone gets on the oldest Python: Django 5.2 with the latest of everything else.
step_fresh() {
    local unpinned=(VENV="$scratch/fresh" CONSTRAINTS=)
    make_in oldest "${unpinned[@]}" demo
    make_in oldest "${unpinned[@]}" install
    python=$scratch/fresh/bin/python
    prepare_tests
    make_in oldest "${unpinned[@]}" test ARGS="-m 'beat and not slow' $(marked_paths beat | xargs)"
}

use_newest_wheel() {
    local driver=()
    can_build_mysqlclient && driver=(mysqlclient)
    use_wheel "${PYTHONS[newest]}" '' --group test --constraint "$(constraints_of newest)" \
        "${driver[@]}"
}

step_all-stores() {
    use_newest_wheel
    VTRR_TEST_ALL_STORES=1 marked_tests 'all_versions and not slow'
}

step_standalone() {
    use_newest_wheel
    marked_tests console_script
}

step_windows() {
    local folder=$scratch/windows
    command -v micromamba >/dev/null || skip_step 'no micromamba'
    need_programs wine
    use_environment newest
    micromamba create -qy -p "$folder" --platform win-64 -c conda-forge python=3.12
    rm "$folder/DLLs/_wmi.pyd" # Wine cannot run this optional module.
    pip_install --target "$folder/Lib/site-packages" Django tzdata httpx \
        --constraint "$(constraints_of newest)"
    VTRR_TEST_WINDOWS_PYTHON=$folder/python.exe marked_tests windows
}

# It installs a package named "tests", so it cannot be in the other steps' environments.
step_django-slack() {
    use_environment newest
    pip_install --target "$scratch/slack" --no-deps django-slack
    rm -rf "$scratch/slack/tests"
    PYTHONPATH=$scratch/slack marked_tests django_slack
}

step_documents() {
    want_programs chromium gs
    use_wheel "${PYTHONS[newest]}" '' --group test --group documents \
        --constraint "$(constraints_of newest)"
    marked_tests 'documents and not slow'
}

# -- Other versions and drivers. The step "oldest" runs the tests that are not extended. ---

step_oldest() {
    quick_tests oldest
}

step_django-5.2() {
    use_environment oldest
    marked_tests 'all_versions and extended and not slow'
    want_programs chromium chromedriver
    marked_tests 'admin_versions and extended and not slow' -k 'not postgres and not mariadb'
}

step_django-6.0() {
    use_wheel "${PYTHONS[newest]}" '' --group test 'Django~=6.0.0' \
        --constraint "$(constraints_except newest Django)"
    marked_tests 'django_6_0 and not slow' -k 'not postgres and not mariadb'
}

# frame_tests VERSION [PATH...]: resumable jobs read a frame's line and variables, whose details
# each version of Python changes.
frame_tests() {
    command -v micromamba >/dev/null || (find_python "$1") >/dev/null || skip_step "no Python $1"
    use_wheel "$1" '' --group test --constraint "$(constraints_of newest)"
    run_tests -m 'not slow' -k 'not postgres and not mariadb' tests/steps "${@:2}"
}

step_python-3.12() {
    frame_tests 3.12
}

step_python-3.13() {
    frame_tests 3.13
}

step_python-3.15() {
    frame_tests 3.15 tests/execution tests/worker
}

step_celery-5.4() {
    use_environment oldest
    marked_tests 'oldest_celery and extended and not slow and not beat'
}

step_redis-py() {
    use_environment oldest
    marked_tests 'redis_py_versions and not slow'
    use_wheel "${PYTHONS[oldest]}" '' --group test 'redis==8.0.*' \
        --constraint "$(constraints_except oldest redis)"
    marked_tests 'redis_py_versions and not slow'
}

step_psycopg2() {
    use_wheel "${PYTHONS[oldest]}" '' --group test psycopg2-binary \
        --constraint "$(constraints_of oldest)"
    # Django only uses psycopg2 if psycopg 3 is not installed.
    "$VENVS/$versions/newest/bin/python" -m pip --python "$python" uninstall -qqy psycopg
    VTRR_TEST_ALL_STORES=1 marked_tests 'psycopg2 and not slow' -k postgres
}

step_server-side-binding() {
    use_environment newest
    VTRR_TEST_SERVER_SIDE_BINDING=1 marked_tests 'server_side_binding and not slow' -k postgres
}

step_pymysql() {
    use_environment oldest
    marked_tests 'pymysql and not slow' -k mariadb --dist load
}

# -- Other servers -----------------------------------------------------------------------

STORE_TESTS=(tests/{checks,contract,db,engines,health,queues})

# server_tests PACKAGE STORE [PATH...]: run a store's tests on the server of the step's name.
server_tests() {
    use_environment newest
    use_conda_package "$1"
    prepare_tests
    "$python" -m tests.with_server "$step" \
        "$python" "${PYTEST[@]}" -m 'not (slow or beat or browser or documents)' -k "${@:2}"
}

step_mysql() {
    server_tests mysql-server=8.4 mariadb
}

step_postgresql() {
    server_tests postgresql postgres "${STORE_TESTS[@]}"
}

step_valkey() {
    server_tests valkey-server redis "${STORE_TESTS[@]}"
}

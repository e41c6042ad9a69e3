# Copies the data of another MariaDB into a new directory, with a second server here that nobody reaches.
# Arguments: the new directory, the old one, the file with the login, host and port of the other server. The input has the questions of floats.rs.
questions=$(cat)
copy=$1 old=$2 login=$3 host=$4 port=$5
socket=$copy/copy.sock
# The first server may still run, with most of the memory. If the copy is interrupted it begins anew, so nothing need be on the disk before the end.
alone=(--datadir="$copy" --skip-log-bin --innodb-buffer-pool-size=256M --innodb-flush-log-at-trx-commit=0 --skip-innodb-doublewrite)
mariadb-install-db "${alone[@]}" --auth-root-authentication-method=socket --auth-root-socket-user="$(id -un)" --skip-test-db >/dev/null
mariadbd "${alone[@]}" --socket="$socket" --pid-file="$copy/copy.pid" --log-error="$copy/copy.err" --relay-log=copy --relay-log-index=copy.index \
    --skip-networking --skip-slave-start --rpl-semi-sync-master-enabled=OFF --event-scheduler=OFF --max-allowed-packet=1G \
    --max-statement-time=0 >/dev/null 2>&1 &
server=$!
trap 'kill -9 "$server" 2>/dev/null || true' EXIT
client=(mariadb --no-defaults --binary-mode --max-allowed-packet=1G --socket="$socket")
until "${client[@]}" -e 'DO 1' 2>/dev/null; do
    kill -0 "$server" 2>/dev/null || { grep ERROR "$copy/copy.err" >&2; exit 1; }
    sleep 0.1
done
other=(--defaults-file="$login" --host="$host" --port="$port" --max-allowed-packet=1G)
dump=(mariadb-dump "${other[@]}" --all-databases --single-transaction --quick --master-data=1 --gtid --routines --events --skip-triggers --hex-blob)
# Since 10.11 the earlier rows of system-versioned tables can be copied, too.
[[ $(mariadb-dump --no-defaults --help) != *--dump-history* ]] || dump+=(--dump-history)
{
    echo 'SET unique_checks = 0, foreign_key_checks = 0;'
    "${dump[@]}"
    echo "SET NAMES utf8mb4, sql_mode = '', time_zone = '+00:00'; BEGIN;"
    mariadb "${other[@]}" --default-character-set=utf8mb4 --init-command="SET sql_mode = '', time_zone = '+00:00'" --binary-mode --raw --quick -N <<<"$questions"
    echo 'COMMIT;'
    # Triggers come last, so that no correction sets one off.
    mariadb-dump "${other[@]}" --all-databases --single-transaction --no-data --no-create-info --no-create-db --triggers
    # The server would look for a primary that it does not know.
    echo 'RESET SLAVE ALL; SHUTDOWN;'
} | "${client[@]}"
wait "$server"
rm -f "$copy"/copy.*
# This node's own keys, and the marks by which packages know which version has written the data.
cp -p "$old"/*.pem "$old"/debian-*.flag "$copy" 2>/dev/null || true

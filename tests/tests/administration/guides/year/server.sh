# shellcheck shell=sh
# What the administrator does on a server. Every command of an event knows these functions.
export DEBIAN_FRONTEND=noninteractive CONFIG=/etc/holdfast/holdfast.toml CALLS=/srv/holdfast/var/spool/asterisk/monitor

prepare_server() {
    mv /tmp/holdfast.deb /root
    printf '[Match]\nName=eth0\n[Network]\nAddress=%s/24\nGateway=10.0.0.254\n' "$(hostname -I | cut -d' ' -f1)" \
        >/etc/systemd/network/10-lan.network
    # The fixture gives eth0 an address without a broadcast address, on which networkd 252 loops.
    cat >/etc/systemd/system/clear-eth0.service <<'END'
[Unit]
DefaultDependencies=no
Before=systemd-networkd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'until ip link show eth0 up | grep -q .; do sleep 0.1; done; ip -4 address flush eth0'
[Install]
WantedBy=systemd-networkd.service
END
    cat >/etc/nftables.conf <<'END'
flush ruleset
table inet firewall {
    chain input {
        type filter hook input priority 0; policy drop;
        ct state established,related accept
        iif lo accept
        meta l4proto { icmp, ipv6-icmp } accept
        udp dport { 5060, 10000-20000 } accept
        tcp dport { 80, 5061 } accept
        ip saddr 10.0.0.128/25 tcp dport { 7400, 7401, 7403 } accept
    }
}
END
    printf '[DEFAULT]\nignoreip = 203.0.113.7\nusedns = no\n[sshd]\nenabled = false\n[asterisk]\nenabled = true\n' \
        >/etc/fail2ban/jail.local
    echo "127.0.1.1 $(hostname)" >>/etc/hosts
    # The site has no name server.
    : >/etc/resolv.conf
    install -o asterisk /dev/null /var/log/asterisk/messages
    systemctl enable --now clear-eth0 systemd-networkd nftables fail2ban
}

# A call to 7NNNNNN is answered once its recording is written and its row is committed.
add_ledger() {
    cd /etc/asterisk || return
    mysql --execute 'CREATE TABLE pbx.ledger (number int, node text, run text, recorded int, KEY (number))'
    sed --in-place -e '/^type=endpoint/a rewrite_contact=yes\nrtp_symmetric=yes' -e '/^type=aor/a remove_existing=yes' pjsip.conf
    printf 'negative_connection_cache=1\nmax_connections=5\n' >>res_odbc.conf
    cat >func_odbc.conf <<'END'
[LEDGER]
dsn=cdr
writesql=INSERT INTO ledger VALUES (${ARG1}, @@hostname, '${VAL1}', '${VAL2}' = '7')
END
    cat >>extensions.conf <<'END'
exten => _7XXXXXX,1,Set(path=/var/spool/asterisk/monitor/${EXTEN}.ulaw)
 same => n,Set(FILE(${path})=${EXTEN})
 same => n,Set(ODBC_LEDGER(${EXTEN})=${ENV(INVOCATION_ID)},${STAT(s,${path})})
 same => n,ExecIf($["${ODBCROWS}" != "1"]?Hangup())
 same => n,Answer()
 same => n,Wait(3)
END
    systemctl restart asterisk
    until asterisk -rx 'core waitfullybooted'; do sleep 1; done
}

configure_cluster() {
    holdfast wait
    mv /etc/holdfast/ca /mnt/nas
    echo audio >$CALLS/first.ulaw
    sed --in-place '/^\[vip\]/a reach = ["ping:198.51.100.1"]' $CONFIG
    sed --in-place '/^\[recordings\]/a keep_mib = 100' $CONFIG
    printf '\n[archive]\nurl = "/mnt/nas/calls"\n\n[alerts]\ncommand = ["/usr/bin/logger", "-t", "alert"]\n' >>$CONFIG
    holdfast config apply
    holdfast recordings retention --yes
    holdfast cluster restart
}

# Adds one to a number in the configuration.
raise() { perl -pi -e "s/^$1 = \\K(\\d+)/\$1 + 1/e" $CONFIG; }

update() { dpkg --force-confold --install /root/"$1"*.deb; }
finish_update() { dpkg --status "$1" | grep -q 'ok installed' || update "$1"; }

# Builds a package whose script needs the database, as an update of a schema does.
build_reports() {
    mkdir -p /root/reports/DEBIAN
    printf '%s\n' 'Package: reports' 'Version: 1' 'Architecture: all' 'Maintainer: root' 'Depends: mariadb-server' \
        'Description: call reports' >/root/reports/DEBIAN/control
    printf '#!/bin/sh\nmysql --execute "CREATE DATABASE IF NOT EXISTS reports"\n' >/root/reports/DEBIAN/postinst
    chmod 755 /root/reports/DEBIAN/postinst
    dpkg-deb --build /root/reports
}

certificate() { openssl x509 -noout -serial -in /etc/letsencrypt/live/pbx.test/cert.pem; }

# certbot's timer fires on every server, and only the active one may renew.
renew_certificate() {
    before=$(certificate 2>/dev/null || true)
    systemctl start certbot.service
    if holdfast if-active; then
        test "$(certificate)" != "$before"
        certificate >/mnt/nas/certificate
    else
        test "$(certificate 2>/dev/null || true)" = "$before"
    fi
}

set_up_backup() {
    holdfast backup setup /mnt/nas/backups --every 1h
    holdfast backup confirm-password </etc/holdfast/backup.password
}

wipe_store() {
    systemctl stop holdfast
    rm -f /var/lib/holdfast/identity
    rm -rf /var/lib/holdfast/*
}

# Without DNS, Asterisk starts more slowly than the default timeouts of Holdfast and systemd allow. Neither may end that.
crash_into_slow_start() {
    # Most of its modules look the host's own name up.
    sed --in-place "/\<$(hostname)\>/s/^/#forgotten /" /etc/hosts
    systemctl kill --signal KILL asterisk
    until holdfast status | grep dns-silent; do sleep 1; done
    invocation=$(systemctl show --property InvocationID asterisk)
    sleep 85
    test "$(systemctl show --property InvocationID asterisk)" = "$invocation"
}

# The machines share the host's memory. So the leak is small, and itself evicts what a full machine would lose.
leak_memory() {
    python3 - <<'END'
import contextlib, ctypes, os, time
PROCESS_MADVISE, PAGEOUT, libc, kept = 440, 21, ctypes.CDLL(None), []
for _ in range(40):
    kept.append(b"x" * 10_000_000)
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError), open(os.pidfd_open(int(pid))) as process, open(f"/proc/{pid}/maps") as maps:
            for start, end in ([int(it, 16) for it in line.split()[0].split("-")] for line in maps if " /usr/" in line):
                libc.syscall(PROCESS_MADVISE, process.fileno(), (ctypes.c_size_t * 2)(start, end - start), 1, PAGEOUT, 0)
    time.sleep(0.25)
END
}

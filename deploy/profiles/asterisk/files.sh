#!/bin/sh
# Prints what the settings in the directory $1 make Asterisk read or run: certificates and keys, scripts, included files,
# prompts, music on hold, the mail program and ODBC's data sources. $2 is the directory of the AGI scripts. Any other file
# that the settings name may differ between the servers on purpose.
set -eu
export LC_ALL=C
settings=$1 scripts=$2

# Prints these files without their comments.
without_comments() {
    for file; do
        [ ! -f "$file" ] || awk '{
            sub(/\r$/, "")
            text = ""
            while ($0 != "") {
                if (is_in_block) {
                    if (!(at = index($0, "--;"))) break
                    is_in_block = 0
                    $0 = substr($0, at + 3)
                } else if (match($0, /(^|[^\\]);/)) {
                    at = RSTART + RLENGTH - 1
                    text = text substr($0, 1, at - 1)
                    if (substr($0, at, 3) != ";--" || substr($0, at + 3, 1) == "-") break
                    is_in_block = 1
                    $0 = substr($0, at + 3)
                } else {
                    text = text $0
                    break
                }
            }
            gsub(/\\;/, ";", text)
            print text
        }' "$file"
    done
}

# Prints these files like `without_comments`, each after a line with its name, and followed by those that it includes.
# Asterisk allows ten levels.
with_includes() (
    depth=$1
    shift
    for file; do
        [ -f "$file" ] || continue
        text=$(without_comments "$file")
        printf '#read %s\n%s\n' "$file" "$text"
        [ "$depth" -lt 10 ] || continue
        printf '%s\n' "$text" | sed -nE 's/^\s*#(try)?include\s+(.*\S)\s*$/\2/I; T; s/^"(.*)"$|^<(.*)>$/\1\2/; p' | while read -r pattern; do
            [ -z "${pattern##/*}" ] || pattern=$settings/$pattern
            IFS=
            # shellcheck disable=SC2086 # The pattern may have wildcards.
            with_includes $((depth + 1)) $pattern
        done
    done
)

# Repeats each line that uses a variable whose value is a path, with that value in its place.
with_variables() {
    awk '{ print; lines[NR] = $0 }
        match($0, /[A-Za-z_][A-Za-z0-9_]*[ \t]*=[ \t]*\/([^,)]*[^ \t,)])?/) {
            split(substr($0, RSTART, RLENGTH), parts, /[ \t]*=[ \t]*/)
            sub(/^_+/, "", parts[1])
            values["${" parts[1] "}"] = values["${GLOBAL(" parts[1] ")}"] = parts[2]
        }
        END {
            for (number in lines) {
                if (!index(lines[number], "${")) continue
                for (name in values) if (at = index(lines[number], name))
                    print values[name] substr(lines[number], at + length(name))
            }
        }'
}

is_script_or_certificate() {
    # A certificate counts even if it is missing, because another server may have it.
    case $1 in
    *.cer | *.crt | *.key | *.pem) [ -e "$1" ] || return 0 ;;
    esac
    [ -f "$1" ] || return
    case $1 in
    *.agi | *.lua | *.php | *.pl | *.py | *.sh) ;;
    *) [ -x "$1" ] || head --bytes 16384 "$1" | grep --quiet --text '^-----BEGIN ' ;;
    esac
}

all=$(
    with_includes 0 "$settings"/*.conf
    for file in "$settings"/*.ael "$settings"/*.lua; do
        [ ! -f "$file" ] || sed -E 's%(^|\s)(//|--).*%%' "$file"
    done
)
{
    printf '%s\n' "$all" | sed -n 's/^#read //p'
    # These may be links, and need their interpreters.
    for script in "$scripts"/*; do
        [ ! -f "$script" ] || printf '%s\n' "$script"
    done
    # A site lowers the requirements in this file for old phones.
    echo /etc/ssl/openssl.cnf

    # A path is the whole value of a key, a word in a command, or an argument of an application, which may have spaces.
    {
        printf '%s\n' "$all" | sed -nE 's/^[^=]*=>?\s*(\/.*\S)\s*$/\1/p'
        printf '%s\n' "$all" | with_variables | tr " \t=,()\"'|&<>?:;\`" '\n' | sed -n '/^\/./p'
        # A command that ends with a certificate must not be taken for a missing certificate.
        printf '%s\n' "$all" | with_variables | tr "=,()\"'|&<>?:;\`" '\n' | sed -nE '/\.(cer|crt|key|pem)\s*$/d; s/^\s*(\/.* )/\1/p'
    } | sort --unique | while read -r path; do
        if is_script_or_certificate "$path"; then printf '%s\n' "$path"; fi
        # A prompt is named without the extension of its format.
        for format in WAV alaw g722 g729 gsm mp3 ogg opus sln sln16 ulaw wav; do
            [ ! -f "$path.$format" ] || printf '%s\n' "$path.$format"
        done
    done

    with_includes 0 "$settings/musiconhold.conf" | sed -nE 's/^\s*directory\s*=>?\s*(\/.*\S)\s*$/\1/Ip'

    # A mailbox with an e-mail address uses this program, unless `mailcmd` names another.
    if with_includes 0 "$settings/voicemail.conf" | grep --invert-match @localhost | grep --quiet '=.*,.*,.*@'; then
        echo /usr/sbin/sendmail
    fi

    # unixODBC reads the user's data sources first, and creates that file if it is missing.
    own=$(getent passwd asterisk | cut -d: -f6)/.odbc.ini
    [ -s "$own" ] || own=
    # A connection is enabled unless its section says otherwise.
    with_includes 0 "$settings/res_odbc.conf" | awk -v own="$own" '
        function end_section() {
            if (has_source && !is_disabled) print "/etc/odbc.ini\n" own
            has_source = is_disabled = 0
        }
        { $0 = tolower($0) }
        /^[ \t]*\[/ { end_section() }
        /^[ \t]*dsn[ \t]*=/ { has_source = 1 }
        /^[ \t]*enabled[ \t]*=/ { is_disabled = $0 !~ /=>?[ \t]*(yes|y|true|t|1|on)[ \t]*$/ }
        END { end_section() }'
} | sort --unique | LC_ALL=C.UTF-8 sed -n 's|^/[^[:cntrl:]]*$|file &|p'

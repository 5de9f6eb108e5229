#!/bin/sh
# Gives a single Asterisk server a certificate from certbot, and a TLS transport that uses it.
set -eu
cat >/etc/letsencrypt/restart-pbx <<'HOOK'
#!/bin/sh -e
chgrp --recursive asterisk /etc/letsencrypt/archive /etc/letsencrypt/live
chmod --recursive g+rX /etc/letsencrypt/archive /etc/letsencrypt/live
systemctl restart asterisk
HOOK
chmod +x /etc/letsencrypt/restart-pbx
printf '%s\n' '[tls]' type=transport protocol=tls bind=0.0.0.0:5061 method=tlsv1_2 \
    cert_file=/etc/letsencrypt/live/pbx.test/fullchain.pem priv_key_file=/etc/letsencrypt/live/pbx.test/privkey.pem \
    >>/etc/asterisk/pjsip.conf
certbot certonly --non-interactive --standalone --agree-tos --register-unsafely-without-email --key-type rsa \
    --server https://10.0.0.254:14000/dir --domains pbx.test --deploy-hook /etc/letsencrypt/restart-pbx
# Each run of certbot's service then renews the certificate.
sed --in-place '1i renew_before_expiry = 10 years' /etc/letsencrypt/renewal/pbx.test.conf
until asterisk -rx 'core waitfullybooted'; do sleep 1; done

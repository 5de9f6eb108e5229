"""Registers a phone over TLS, and prints the serial number of the PBX's certificate. Usage: phone.py ADDRESS ROOT_CERTIFICATE"""

import hashlib
import os
import re
import socket
import ssl
import sys

NAME = "pbx.test"


def md5(*parts):
    return hashlib.md5(":".join(parts).encode()).hexdigest()


def register(stream, own, number, authorization=""):
    """The registration ends at once, so that it does not replace that of the phone on UDP."""
    stream.write(
        f"REGISTER sip:{NAME} SIP/2.0\r\nVia: SIP/2.0/TLS {own};branch=z9hG4bK{os.urandom(6).hex()}\r\n"
        f"From: <sip:101@{NAME}>;tag=1\r\nTo: <sip:101@{NAME}>\r\nCall-ID: tls-{own}\r\nCSeq: {number} REGISTER\r\n"
        f"Contact: <sip:101@{own};transport=tls>\r\nExpires: 0\r\n{authorization}Content-Length: 0\r\n\r\n"
    )
    stream.flush()
    return "".join(iter(lambda: stream.readline().strip("\r\n"), ""))


context = ssl.create_default_context(cafile=sys.argv[2])
# The test's authority issues certificates that lack an extension on which newer versions of Python insist.
context.verify_flags &= ~ssl.VERIFY_X509_STRICT
with context.wrap_socket(socket.create_connection((sys.argv[1], 5061), 10), server_hostname=NAME) as connection:
    stream, own = connection.makefile("rw", newline=""), "{}:{}".format(*connection.getsockname())
    challenge = dict(re.findall(r'(\w+)="([^"]*)"', register(stream, own, 1)))
    realm, nonce = challenge["realm"], challenge["nonce"]
    response = md5(md5("101", realm, "secret"), nonce, "00000001", "c", "auth", md5("REGISTER", f"sip:{NAME}"))
    fields = f'username="101", realm="{realm}", nonce="{nonce}", uri="sip:{NAME}", response="{response}"'
    answer = register(stream, own, 2, f'Authorization: Digest {fields}, qop=auth, nc=00000001, cnonce="c"\r\n')
    if not answer.startswith("SIP/2.0 200"):
        sys.exit(f"the PBX answers {answer!r}")
    print(f"serial={connection.getpeercert()['serialNumber']}")

"""An SMTP or HTTP server for the notification tests: servers.py smtp|http none|starttls|implicit ADDRESS PORT

It prints one line of JSON for each message. It runs in a directory with server.pem and server.key. A file there named
smtp.reply or http.reply replaces its reply; the reply "hang" never comes. An HTTP status may be followed by a body.
"""

import asyncio
import email
import email.policy
import http.server
import json
import ssl
import sys
import threading
from pathlib import Path

from aiosmtpd.smtp import SMTP, AuthResult

protocol, security, address, port = sys.argv[1:]
tls = None
if security != "none":
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("server.pem", "server.key")


def report(**fields):
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


def reply(default):
    try:
        return Path(f"{protocol}.reply").read_text()
    except FileNotFoundError:
        return default


class Mailbox:
    async def handle_RCPT(self, server, session, envelope, recipient, options):
        refusal = {"unknown": "550 no such user", "full": "452 mailbox full"}.get(recipient.split("@")[0])
        if not refusal:
            envelope.rcpt_tos.append(recipient)
        return refusal or "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        answer = reply("250 OK")
        report(
            reply=answer,
            id=mail["Message-ID"],
            greeting=session.host_name,
            client=session.peer[0],
            recipients=envelope.rcpt_tos,
            headers={name: str(value) for name, value in mail.items()},
            sent_at=mail["Date"].datetime.timestamp(),
            text=mail.get_content().replace("\r\n", "\n"),
            is_ascii=envelope.content.isascii(),
            is_encrypted=server.transport.get_extra_info("ssl_object") is not None,
            is_authenticated=bool(session.authenticated),
        )
        if answer == "hang":
            await asyncio.Future()
        return answer


def authenticate(server, session, envelope, mechanism, login):
    if (login.login, login.password.decode()) == (b"ha", "correct hørse s3cret"):
        return AuthResult(success=True)
    return AuthResult(success=False, handled=False, message=f"535 wrong password {login.password.decode()}")


async def serve_smtp():
    def session():
        starttls = tls if security == "starttls" else None
        return SMTP(Mailbox(), hostname="mail", tls_context=starttls, authenticator=authenticate, auth_require_tls=False)

    loop = asyncio.get_running_loop()
    server = await loop.create_server(session, address, int(port), ssl=tls if security == "implicit" else None)
    print("listening", flush=True)
    await server.serve_forever()


class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = reply("200")
        report(reply=answer, path=self.path, content_type=self.headers["Content-Type"], **body)
        if answer == "hang":
            threading.Event().wait()
        status, _, content = answer.partition(" ")
        self.send_response(int(status))
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        self.wfile.write((content or self.path).encode())

    def log_message(self, *arguments):
        pass


def serve_http():
    server = http.server.ThreadingHTTPServer((address, int(port)), Hook, bind_and_activate=False)
    # HTTPServer's own binding would look the address up in DNS.
    http.server.socketserver.TCPServer.server_bind(server)
    server.server_activate()
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    print("listening", flush=True)
    server.serve_forever()


asyncio.run(serve_smtp()) if protocol == "smtp" else serve_http()

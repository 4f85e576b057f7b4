"""An in-memory S3 server on loopback with one bucket, `logs`. It simulates limits that a real test server lacks."""

import collections
import dataclasses
import email.utils
import http.server
import re
import socket
import threading
import time
import urllib.parse
import uuid

PIECE_BYTES = 16 << 10


@dataclasses.dataclass
class Stored:
    data: bytes
    modified: float = dataclasses.field(default_factory=time.time)
    etag: str = dataclasses.field(default_factory=lambda: f'"{uuid.uuid4().hex}"')


class MockS3(http.server.ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        # A small buffer, so that a throttled sender notices the limit.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
        self.lock, self.link = threading.Lock(), threading.Lock()
        self.objects, self.parts, self.last_write = {}, collections.defaultdict(dict), {}
        # The headers of each request, and the number of keys in each delete request.
        self.requests, self.deletes = [], []
        # The first part of each request's path.
        self.buckets = set()
        # Only requests that are signed with this key succeed.
        self.access_key = "any"
        # Answers 429 to a write within a second of the previous one to that name, as GCS and R2 do.
        self.limits_writes_per_name = False
        # Answers 500 to a successful create of a key with this prefix.
        self.lose_responses_below = None
        # The bandwidth that all uploads share.
        self.upload_bytes_per_second = None
        # The first download of a segment takes this many seconds.
        self.slow_download_seconds = 0
        # Called before each delete request is carried out.
        self.before_delete = lambda: None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @property
    def endpoint(self):
        return f"http://127.0.0.1:{self.server_port}"

    def keys(self, part=""):
        with self.lock:
            return [key for key in self.objects if part in key]

    def close(self):
        self.shutdown()
        self.server_close()

    def handle_error(self, request, address):
        """Killed brokers break their connections."""


def xml(root, *children):
    return f"<{root}>{''.join(children)}</{root}>"


def iso(seconds):
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)) + f".{int(seconds % 1 * 1000):03}Z"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *arguments):
        pass

    def dispatch(self):
        url = urllib.parse.urlsplit(self.path)
        self.key = urllib.parse.unquote(url.path).removeprefix("/logs").removeprefix("/")
        self.query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        self.body, self.seconds = self.read_body(), 0
        self.server.requests.append(self.headers)
        self.server.buckets.add(url.path.split("/")[1])
        if f"Credential={self.server.access_key}/" not in self.headers.get("Authorization", ""):
            return self.respond(403, xml("Error", xml("Code", "InvalidAccessKeyId")))
        if "delete" in self.query or self.command == "DELETE":
            self.server.before_delete()
        with self.server.lock:
            response = getattr(self, self.command.lower())()
        self.respond(*response)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = dispatch

    def read_body(self):
        body, length = bytearray(), int(self.headers.get("Content-Length", 0))
        while len(body) < length:
            piece = self.rfile.read(min(PIECE_BYTES, length - len(body)))
            if not piece:
                raise ConnectionResetError
            body += piece
            if rate := self.server.upload_bytes_per_second:
                with self.server.link:
                    time.sleep(len(piece) / rate)
        return bytes(body)

    def respond(self, status, body=b"", headers=None):
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, str(value))
        self.end_headers()
        for begin in range(0, 0 if self.command == "HEAD" else len(body), PIECE_BYTES):
            self.wfile.write(body[begin:begin + PIECE_BYTES])
            time.sleep(self.seconds * PIECE_BYTES / len(body))

    def get(self):
        if "list-type" in self.query:
            return self.listing()
        stored = self.server.objects.get(self.key)
        if stored is None:
            return 404, xml("Error", xml("Code", "NoSuchKey"))
        data, size = stored.data, len(stored.data)
        headers = {"ETag": stored.etag, "Last-Modified": email.utils.formatdate(stored.modified, usegmt=True)}
        if "Range" in self.headers:
            first, last = self.headers["Range"].removeprefix("bytes=").split("-")
            begin, end = (int(first), min(size, int(last or size) + 1)) if first else (max(0, size - int(last)), size)
            data, headers["Content-Range"] = data[begin:end], f"bytes {begin}-{end - 1}/{size}"
        if self.command == "GET" and "/data/" in self.key and len(data) > PIECE_BYTES:
            self.seconds, self.server.slow_download_seconds = self.server.slow_download_seconds, 0
        return 206 if "Range" in self.headers else 200, data, headers

    head = get

    def listing(self):
        prefix, after = self.query.get("prefix", ""), self.query.get("start-after", "")
        contents, folders = [], set()
        for key in sorted(key for key in self.server.objects if key.startswith(prefix) and key > after):
            folder, slash, _ = key.removeprefix(prefix).partition("/")
            if slash and "delimiter" in self.query:
                folders.add(xml("CommonPrefixes", xml("Prefix", f"{prefix}{folder}/")))
                continue
            stored = self.server.objects[key]
            fields = xml("Size", str(len(stored.data))), xml("LastModified", iso(stored.modified)), xml("ETag", stored.etag)
            contents.append(xml("Contents", xml("Key", key), *fields))
        return 200, xml("ListBucketResult", *contents, *sorted(folders))

    def put(self):
        server = self.server
        if "uploadId" in self.query:
            server.parts[self.query["uploadId"]][int(self.query["partNumber"])] = self.body
            return 200, b"", {"ETag": '"part"'}
        if server.limits_writes_per_name:
            if time.monotonic() - server.last_write.get(self.key, 0) < 1:
                return 429, xml("Error", xml("Code", "SlowDown"))
            server.last_write[self.key] = time.monotonic()
        if self.headers.get("If-None-Match") == "*" and self.key in server.objects:
            return 412, xml("Error", xml("Code", "PreconditionFailed"))
        if source := self.headers.get("x-amz-copy-source"):
            stored = Stored(server.objects[urllib.parse.unquote(source).removeprefix("logs/")].data)
            server.objects[self.key] = stored
            return 200, xml("CopyObjectResult", xml("ETag", stored.etag))
        stored = server.objects[self.key] = Stored(self.body)
        if server.lose_responses_below and self.key.startswith(server.lose_responses_below):
            return 500, xml("Error", xml("Code", "InternalError"))
        return 200, b"", {"ETag": stored.etag}

    def post(self):
        if "uploads" in self.query:
            return 200, xml("InitiateMultipartUploadResult", xml("UploadId", uuid.uuid4().hex))
        if "uploadId" in self.query:
            parts = self.server.parts.pop(self.query["uploadId"])
            stored = self.server.objects[self.key] = Stored(b"".join(parts[number] for number in sorted(parts)))
            return 200, xml("CompleteMultipartUploadResult", xml("ETag", stored.etag))
        keys = re.findall("<Key>(.*?)</Key>", self.body.decode())
        self.remove(keys)
        return 200, xml("DeleteResult", *(xml("Deleted", xml("Key", key)) for key in keys))

    def delete(self):
        if "uploadId" not in self.query:
            self.remove([self.key])
        return (204,)

    def remove(self, keys):
        self.server.deletes.append(len(keys))
        for key in keys:
            self.server.objects.pop(key, None)

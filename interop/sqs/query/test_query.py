"""Runs the shared cases, and those of the Query protocol alone, with the old boto3 in this folder's requirements.txt."""

import base64
import ssl
from dataclasses import dataclass
from email.message import Message
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen
from xml.etree import ElementTree

import test_danube
from brokers import TIMEOUT_S, wait_until
from sqs_case import IS_QUERY, NO_QUEUE, SecuredCluster, Standalone, bodies, redrive_to, text
from test_boto3 import SqsBehaviour

assert IS_QUERY, "these tests need a boto3 that speaks the Query protocol"


@dataclass
class Reply:
    status: int
    headers: Message
    body: bytes

    def find(self, path: str) -> str | None:
        namespaces = {"": "http://queue.amazonaws.com/doc/2012-11-05/"}
        return ElementTree.fromstring(self.body).findtext(path, namespaces=namespaces)


def fetch(url: str, form: dict[str, str] | None = None, headers: dict[str, str] | None = None, ca: str | None = None) -> Reply:
    request = Request(url, None if form is None else urlencode(form).encode(), headers or {})
    try:
        response = urlopen(request, timeout=TIMEOUT_S, context=ssl.create_default_context(cafile=ca) if ca else None)
    except HTTPError as error:
        response = error
    with response:
        return Reply(response.status, response.headers, response.read())


class OnStandalone(SqsBehaviour, test_danube.DanubeBehaviour, Standalone):
    def test_a_get_or_a_post_may_go_to_the_url_of_the_queue(self) -> None:
        url = self.queue()
        self.assertIsNotNone(fetch(f"{url}?Action=SendMessage&MessageBody=a+b%2B").find("SendMessageResult/MessageId"))
        received = fetch(url, {"Action": "ReceiveMessage", "AttributeName": "ApproximateReceiveCount"})
        self.assertEqual(received.find("ReceiveMessageResult/Message/Body"), "a b+")
        self.assertEqual(received.find("ReceiveMessageResult/Message/Attribute/Value"), "1")
        self.assertEqual(received.headers["cache-control"], "no-store")
        deleted = fetch(f"{url}/?Action=DeleteMessage", {"ReceiptHandle": received.find(".//ReceiptHandle")})
        self.assertEqual(deleted.find("ResponseMetadata/RequestId"), deleted.headers["x-amzn-requestid"])
        self.expect_counts(url)

    def test_errors_are_xml(self) -> None:
        for code, form in [
            ("MissingAction", {}),
            ("InvalidAction", {"Action": "<Fly>\0"}),
            ("AWS.SimpleQueueService.UnsupportedOperation", {"Action": "AddPermission"}),
            ("MalformedQueryString", {"Action": "ListQueues"} | {f"p{index}": "" for index in range(1024)}),
            ("MissingParameter", {"Action": "DeleteQueue"}),
            (NO_QUEUE, {"Action": "GetQueueUrl", "QueueName": self.name}),
        ]:
            reply = fetch(self.deployment.endpoints[0], form, {"Accept": "application/json"})
            self.assertEqual((reply.status, reply.find("Error/Code"), reply.find("Error/Type")), (400, code, "Sender"))

    def test_a_payload_that_xml_cannot_carry_arrives_as_base64(self) -> None:
        url = self.queue()
        urlopen(f"{self.deployment.endpoints[0]}/v1/topics/default/{self.name}:publish", b"a\x01", TIMEOUT_S).close()
        [message] = self.receive(url)
        self.assertEqual(base64.b64decode(message["Body"]), b"a\x01")
        self.assertEqual(message["MessageAttributes"]["x-danube-body-encoding"], text("base64"))

    def test_a_web_page_cannot_call_and_forms_reach_the_console(self) -> None:
        url = self.queue()
        form = {"Action": "SendMessage", "MessageBody": "forged"}
        browser = {"User-Agent": "Mozilla/5.0"}
        for headers in (browser, {"Sec-Fetch-Site": "cross-site"}, {"Origin": "https://page.example"}, {"Origin": "null"}):
            for reply in (fetch(url, form, headers), fetch(f"{url}?{urlencode(form)}&X-Amz-Signature=0", None, headers)):
                self.assertEqual((reply.status, reply.find("Error/Code")), (403, "AccessDenied"))
        for path, headers in [("/", browser), ("/theme", {}), ("/operations/topics/create", {})]:
            reply = fetch(self.deployment.endpoints[0] + path, form | {"QueueUrl": url}, headers)
            self.assertEqual(reply.headers.get_content_type(), "text/html")
        self.assertEqual(self.poll(url), [])

    def test_move_tasks_which_this_boto3_does_not_know(self) -> None:
        dead = self.queue("-dead")
        self.queue(**redrive_to(f"{self.name}-dead"))
        source = {"SourceArn": self.attributes(dead)["QueueArn"]}
        handle = fetch(dead, source | {"Action": "StartMessageMoveTask"}).find("StartMessageMoveTaskResult/TaskHandle")
        status = "ListMessageMoveTasksResult/ListMessageMoveTasksResultEntry/Status"
        wait_until(lambda: fetch(dead, source | {"Action": "ListMessageMoveTasks"}).find(status) == "COMPLETED")
        unknown = fetch(dead, {"Action": "CancelMessageMoveTask", "TaskHandle": f"{handle}0"})
        self.assertEqual((unknown.status, unknown.find("Error/Code")), (404, "ResourceNotFoundException"))


class OnSecuredCluster(test_danube.Permissions, SecuredCluster):
    def test_a_presigned_url_carries_its_token(self) -> None:
        url, ca = self.queue(), self.deployment.ca
        for token, status in [(self.token("producer", self.name), 200), ("invalid", 403)]:
            send = {"QueueUrl": url, "MessageBody": "é &"}
            presigned = self.client_with(token).generate_presigned_url("send_message", send, HttpMethod="GET")
            self.assertEqual(fetch(presigned, ca=ca).status, status)
            self.assertEqual(fetch(f"{url}?Action=ListQueueTags&AWSAccessKeyId={token}", ca=ca).status, status)
        self.assertEqual(bodies(self.receive(url)), ["é &"])

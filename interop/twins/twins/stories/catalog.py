"""State that is mostly in the catalog: schemas, schedules, templates, namespaces, roles and bindings."""

import json
import time
from typing import Any

from ..side import Side, Stuck
from ..story import Story, operation
from .topics import PulledStory, TopicStory, encoded


def in_half_a_year() -> int:
    """Returns a month for a schedule that must not fire."""
    return (time.gmtime().tm_mon + 5) % 12 + 1


class Schemas(TopicStory):
    intent = "audit_log"

    def begin(self) -> None:
        super().begin()
        self.create(self.topic)
        self.register("tool")
        self.attach("tool")
        self.set_compatibility("tool")

    @operation(3, "tool", "rpc")
    def register(self, way: str) -> None:
        properties = {"size": {"type": self.one_of("integer", "number", "string")}}
        schema = json.dumps({"type": "object", "properties": properties, "maxProperties": self.one_of(5, 6, 7)})
        request = {"subject": self.name, "schema_type": "json_schema"}
        if way == "tool":
            self.tool("register_schema", **request, schema_definition=schema)
        else:
            self.rpc("SchemaRegistry/RegisterSchema", **request, schema_definition=encoded(schema), created_by="twins")

    @operation(2, "tool", "rpc")
    def set_compatibility(self, way: str) -> None:
        mode = self.one_of("none", "none", "backward", "full")
        if way == "tool":
            self.tool("set_schema_compatibility_mode", subject=self.name, mode=mode)
        else:
            self.rpc("SchemaRegistry/SetCompatibilityMode", subject=self.name, compatibility_mode=mode)

    @operation(2, "tool", "rpc")
    def delete_version(self, way: str) -> None:
        self.register(way)
        listed = self.read_rpc("SchemaRegistry/ListVersions", subject=self.name)
        index = self.pick(range(len(listed["versions"])))

        def call(side: Side) -> Any:
            version = side.client.rpc("SchemaRegistry/ListVersions", subject=self.name)["versions"][index]["version"]
            if way == "tool":
                return bool(
                    side.client.tool("delete_schema_version", subject=self.name, version=version, confirm_destructive=True)
                )
            return side.client.rpc("SchemaRegistry/DeleteSchemaVersion", subject=self.name, version=version)["success"]

        self.write(f"delete the version at index {index}", call)

    @operation(1, "tool", "rpc")
    def attach(self, way: str) -> None:
        self.await_catalog()
        settings = {"schema_subject": self.name, "validation_policy": "enforce", "enable_payload_validation": True}
        if way == "tool":
            self.tool("configure_topic_schema", topic=self.topic, **settings)
        else:
            self.rpc("SchemaRegistry/ConfigureTopicSchema", topic_name=self.topic, **settings)

    @operation(2, "tool", "rpc")
    def set_validation(self, way: str) -> None:
        policy = self.one_of("none", "warn", "enforce")
        if way == "tool":
            self.tool("set_topic_validation_policy", topic=self.topic, policy=policy, enable_payload_validation=True)
        else:
            self.rpc("SchemaRegistry/UpdateTopicValidationPolicy", topic_name=self.topic, validation_policy=policy)

    @operation(8)
    def publish(self) -> None:
        self.await_catalog()
        headers = {"Danube-Schema": self.name} if self.chance(0.8) else {}
        self.post(f"/topics{self.topic}:publish", headers, size=self.one_of(1, 1.5, "large"))

    @operation(2)
    def observe(self) -> None:
        self.get(f"/topics{self.topic}:schema")
        self.get(f"/topics{self.topic}:schema?for=producer")
        self.read_rpc("SchemaRegistry/ListVersions", subject=self.name)
        self.read_rpc("SchemaRegistry/GetLatestSchema", subject=self.name)
        self.read_rpc("SchemaRegistry/GetTopicSchemaConfig", topic_name=self.topic)


class Schedules(PulledStory):
    def begin(self) -> None:
        super().begin()
        self.names: set[str] = set()
        self.create(self.topic)
        self.subscribe(self.topic, "workers")

    @operation(4, "http", "rpc", "tool")
    def schedule(self, way: str) -> None:
        name = self.one_of("report", "cleanup")
        self.names.add(name)
        schedule = {"cron": f"0 0 {self.one_of(1, 15)} {in_half_a_year()} *", "timezone": "Europe/Vienna", "message": self.word()}
        match way:
            case "http":
                self.post(f"/topics{self.topic}:schedule", name=name, schedule=schedule)
            case "rpc":
                self.rpc("Tasks/SetSchedule", topic=self.topic, name=name, schedule=schedule)
            case "tool":
                self.tool("set_schedule", topic=self.topic, name=name, **schedule)

    @operation()
    def unschedule(self) -> None:
        name = self.pick(sorted(self.names))
        self.names.remove(name)
        self.tool("delete_schedule", topic=self.topic, name=name)

    @operation(0.15)
    def fire_once(self) -> None:
        """Sets a yearly schedule for a moment from now. It stays, and no later owner may publish that time again."""
        name = f"once-{self.word()}"

        def call(side: Side) -> Any:
            def has_fired() -> bool:
                return any(each["message"]["payload"] == encoded(name) for each in side.stored(self.topic))

            # A schedule that reaches its topic after that moment waits for the next year.
            for lead_s in (2, 8, 32):
                due = int(time.time()) + lead_s
                schedule = {"cron": time.strftime("%S %M %H %d %m *", time.gmtime(due)), "message": name}
                side.client.http("POST", f"/topics{self.topic}:schedule", {"name": name, "schedule": schedule})
                deadline = time.monotonic() + lead_s + 10
                while time.monotonic() < deadline:
                    time.sleep(0.25)
                    if has_fired():
                        return "fired"
            raise Stuck(f"{side.deployment.name}: the schedule has not fired")

        self.write(f"let the schedule {name} fire", call)

    def observe(self) -> None:
        def read(side: Side) -> Any:
            schedules = side.get(f"/topics{self.topic}:schedules")["schedules"]
            return [each if each["name"] in self.names else each["name"] for each in schedules]

        super().observe()
        self.read("list the schedules", read)


class Definitions(Story):
    def begin(self) -> None:
        self.existing: set[str] = set()
        self.pattern = f"/{self.name}/agents/**"
        self.tool("create_namespace", namespace=self.name)
        # Every story creates these, so that a single later toggle covers the deletion.
        self.toggle_template()
        self.toggle_namespace()
        self.toggle_access()

    def toggle(self, name: str) -> bool:
        """Returns whether the object is to be created, and not deleted."""
        self.existing ^= {name}
        return name in self.existing

    @operation()
    def toggle_template(self) -> None:
        if self.toggle("template"):
            template = {"pattern": self.pattern, "intent": self.one_of("task_queue", "audit_log"), "expires_after_idle": "6h"}
            topic = {"name": f"/{self.name}/declared", "intent": "audit_log", "labels": {"version": self.word()}}
            self.apply({"templates": [template], "topics": [topic]})
        else:
            self.tool("delete_template", pattern=self.pattern, confirm_destructive=True)

    @operation(6)
    def publish(self) -> None:
        self.await_catalog()
        topic = f"/{self.name}/agents/{self.one_of('ada', 'max')}"
        self.post(f"/topics{topic}:publish", text="x" * self.one_of(1, 3000))
        self.get(f"/topics{topic}:depth")

    @operation()
    def set_policies(self) -> None:
        self.tool("set_namespace_policies", namespace=self.name, limit=[f"max_message_size={self.one_of(2000, 9000)}"])

    @operation()
    def toggle_namespace(self) -> None:
        """The ids of the namespace's queue must not be used again."""
        namespace = f"{self.name}-other"
        if self.toggle("namespace"):
            self.tool("create_namespace", namespace=namespace)
            self.post(f"/topics/{namespace}/jobs:publish", text=self.word())
        else:
            self.tool("delete_topic", topic=f"/{namespace}/jobs", confirm_destructive=True)
            self.tool("delete_namespace", namespace=namespace, confirm_destructive=True)

    @operation()
    def toggle_access(self) -> None:
        binding = {"id": self.name, "scope": "namespace", "resource": f"/{self.name}", "confirm_destructive": True}
        if self.toggle("access"):
            self.tool("create_role", name=self.name, permissions=[self.one_of("Produce", "Consume")], confirm_destructive=True)
            self.tool("create_binding", **binding, principal_type="user", principal_name=self.name, roles=[self.name])
        else:
            self.tool("delete_binding", **binding)
            self.tool("delete_role", name=self.name, confirm_destructive=True)

    @operation()
    def observe(self) -> None:
        self.read_tool("get_namespace_policies", namespace=self.name)
        self.read_tool("list_namespace_topics", namespace=self.name)
        self.read("list the drift", self.drift)
        self.read_tool("list_bindings", scope="namespace", resource=f"/{self.name}")
        self.read_tool("get_template", pattern=self.pattern)
        self.read_tool("get_role", name=self.name)

//! Lists the resources that all callers of a broker share, and their limits.

/// The unit in which a resource's limit is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Count,
    Bytes,
}

impl Unit {
    /// Formats an amount for an error message.
    pub(super) fn format(self, amount: u64) -> String {
        match self {
            Unit::Count => amount.to_string(),
            Unit::Bytes if amount.is_multiple_of(1 << 20) => format!("{} MiB", amount >> 20),
            Unit::Bytes => format!("{amount} bytes"),
        }
    }
}

/// Defines [`Resource`] from one entry for each variant.
macro_rules! resources {
    ($(
        $variant:ident {
            key: $key:literal,
            description: $description:literal,
            unit: $unit:ident,
            default: $default:expr,
        }
    )+) => {
        /// A resource of which a broker has a limited amount for all its callers.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Resource {
            $(#[doc = concat!("Limits ", $description, ".")] $variant,)+
        }

        impl Resource {
            pub const ALL: [Resource; [$($key),+].len()] = [$(Resource::$variant),+];

            /// Returns the resource's name in the configuration's `limits` section and in metrics.
            pub fn key(self) -> &'static str {
                match self { $(Resource::$variant => $key,)+ }
            }

            /// Returns the resource's name as error messages use it, after the words "the limit
            /// on".
            pub fn description(self) -> &'static str {
                match self { $(Resource::$variant => $description,)+ }
            }

            pub fn unit(self) -> Unit {
                match self { $(Resource::$variant => Unit::$unit,)+ }
            }

            /// Returns the amount that a broker has unless its configuration sets another.
            pub fn default_limit(self) -> u64 {
                match self { $(Resource::$variant => $default,)+ }
            }
        }
    };
}

resources! {
    RequestBytes {
        key: "request_bytes",
        description: "the memory of requests in progress",
        unit: Bytes,
        default: 176 << 20,
    }
    ConnectionBytes {
        key: "connection_bytes",
        description: "the memory of the buffers of open connections and streams",
        unit: Bytes,
        default: 8 << 30,
    }
    UnreadBytes {
        key: "unread_bytes",
        description: "the memory of data on gRPC streams whose reading has paused",
        unit: Bytes,
        default: 1024 << 20,
    }
    ResponseBytes {
        key: "response_bytes",
        description: "the memory of responses that clients have not read",
        unit: Bytes,
        default: 256 << 20,
    }
    PublishBytes {
        key: "publish_bytes",
        description: "the memory of unanswered publishes",
        unit: Bytes,
        default: 88 << 20,
    }
    DeliveryBytes {
        key: "delivery_bytes",
        description: "the memory of messages that wait for consumers",
        unit: Bytes,
        default: 1024 << 20,
    }
    StreamMembers {
        key: "stream_members",
        description: "open streams, producers and consumers",
        unit: Count,
        default: 1_000_000,
    }
    WaitingCalls {
        key: "waiting_calls",
        description: "waiting pulls and reads",
        unit: Count,
        default: 14_000,
    }
    Watchers {
        key: "watchers",
        description: "event streams and requests that wait for results",
        unit: Count,
        default: 14_000,
    }
    OutputReaders {
        key: "output_readers",
        description: "readers of the output of tasks",
        unit: Count,
        default: 10_000,
    }
    AttachedConsumers {
        key: "attached_consumers",
        description: "attached consumers",
        unit: Count,
        default: 14_000,
    }
    WorkerBytes {
        key: "worker_bytes",
        description: "the memory of the list of workers that pull",
        unit: Bytes,
        default: 16 << 20,
    }
    Topics {
        key: "topics",
        description: "topics and partitions",
        unit: Count,
        default: 1_000_000,
    }
    SubscriptionBytes {
        key: "subscription_bytes",
        description: "the memory of subscriptions and their consumers",
        unit: Bytes,
        default: 8 << 30,
    }
    StateBytes {
        key: "state_bytes",
        description: "the memory of the state of tasks, subscriptions and producers, and of \
            schedules, queue settings and labels",
        unit: Bytes,
        default: 32 << 30,
    }
    SchemaSubjects {
        key: "schema_subjects",
        description: "schema subjects",
        unit: Count,
        default: 10_000,
    }
    SchemaBytes {
        key: "schema_bytes",
        description: "the size of all schema versions",
        unit: Bytes,
        default: 256 << 20,
    }
    CancellationBytes {
        key: "cancellation_bytes",
        description: "the memory of remembered cancellations",
        unit: Bytes,
        default: 512 << 20,
    }
    ConsoleViewers {
        key: "console_viewers",
        description: "console pages that update live",
        unit: Count,
        default: 48,
    }
    HeldCalls {
        key: "held_calls",
        description: "calls that wait for a topic to get an owner",
        unit: Count,
        default: 5_500,
    }
    SchemaChecks {
        key: "schema_checks",
        description: "schema checks in progress",
        unit: Count,
        default: 350,
    }
    WebhookRequests {
        key: "webhook_requests",
        description: "webhook requests in progress",
        unit: Count,
        default: 700,
    }
    MqttConnections {
        key: "mqtt_connections",
        description: "MQTT connections",
        unit: Count,
        default: 13_333,
    }
    MqttPacketBytes {
        key: "mqtt_packet_bytes",
        description: "the memory of MQTT packets that are not stored yet",
        unit: Bytes,
        default: 88 << 20,
    }
    MqttWillBytes {
        key: "mqtt_will_bytes",
        description: "the memory of MQTT wills",
        unit: Bytes,
        default: 88 << 20,
    }
}

impl Resource {
    /// Returns the configuration key that sets the limit.
    pub fn setting(self) -> String {
        format!("limits.{}", self.key())
    }
}

/// The amount that a broker has of each [`Resource`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedLimits([u64; Resource::ALL.len()]);

impl Default for SharedLimits {
    fn default() -> SharedLimits {
        SharedLimits(Resource::ALL.map(Resource::default_limit))
    }
}

impl SharedLimits {
    pub fn get(&self, resource: Resource) -> u64 {
        self.0[resource as usize]
    }

    pub fn set(&mut self, resource: Resource, limit: u64) {
        self.0[resource as usize] = limit;
    }
}

openapi: 3.1.0
info:
  title: Milepost console
  version: "1"
  description: >-
    Each path returns the content of one screen, for the whole cluster. Every broker serves it on the port of
    metrics_listen. With console_login it requires HTTP Basic or a token, and returns what the ACLs of the user allow.
    Later releases may add fields. The sentences are for people and may change.
servers: [{ url: /api/v1 }]
security: [{}, { basic: [] }, { token: [] }]
paths:
  /overview:
    get:
      summary: Problems, throughput and events
      parameters: [&window { $ref: "#/components/parameters/window" }]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Overview" } } } }
        default: &failure { $ref: "#/components/responses/Failure" }
  /zones:
    get:
      summary: Traffic between zones, and the clients that cause it
      parameters: [*window, &page { $ref: "#/components/parameters/page" }]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Zones" } } } }
        default: *failure
  /topics:
    get:
      summary: The cost of each topic
      parameters: [*window, *page, &search { $ref: "#/components/parameters/search" }, &sort { $ref: "#/components/parameters/sort" }]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Topics" } } } }
        default: *failure
  /topics.csv:
    get:
      summary: The cost of all matching topics per month, without pages
      parameters: [*window, *search, *sort]
      responses:
        "200": { description: A header and one line for each row, content: { text/csv: { schema: { type: string } } } }
        default: *failure
  /topic:
    get:
      summary: The partitions, configs, cost and groups of one topic
      parameters: [&name { $ref: "#/components/parameters/name" }, *window, *page]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Topic" } } } }
        default: *failure
  /latency:
    get:
      summary: The durations of Produce and Fetch requests, by stage
      parameters: [*window]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Latency" } } } }
        default: *failure
  /groups:
    get:
      summary: Groups, beginning with those that are behind
      parameters: [*page, *search]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Groups" } } } }
        default: *failure
  /group:
    get:
      summary: The members of one group, and its lag in each partition
      parameters: [*name, *page]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Group" } } } }
        default: *failure
  /brokers:
    get:
      summary: Brokers and shards, and which broker can be stopped
      parameters: [*window, *page]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Brokers" } } } }
        default: *failure
  /recovery:
    get:
      summary: Whether the cluster could be restored from its bucket, and to when
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Recovery" } } } }
        default: *failure
  /mirrors:
    get:
      summary: Mirrors and their topics, beginning with those that need attention. The search is for names of both
      parameters: [*page, *search]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Mirrors" } } } }
        default: *failure
  /records:
    get:
      summary: Up to 50 committed records. Keys and values are cut after 256 bytes
      parameters:
        - *name
        - { name: partition, in: query, description: By default all, schema: &natural { type: integer, minimum: 0 } }
        - { name: offset, in: query, description: The first offset in each partition, schema: *natural }
        - { name: time, in: query, description: "Instead of offset: a time, a date or a duration before now", schema: { type: string } }
        - { name: key, in: query, description: "The whole key, as text or as 0x00ff", schema: { type: string } }
        - { name: text, in: query, description: "A part of the key, the value or a header, in any case", schema: { type: string } }
        - name: order
          in: query
          description: >-
            partition: one after the other with ascending offsets, beginning with that of the key or of the newest record.
            newest: all partitions from their ends, merged by timestamp; not with offset or time
          schema: { enum: [partition, newest], default: partition }
        - { name: after, in: query, description: "With order=newest, the field tail of a response: only later records", schema: { type: string } }
        - { name: from, in: query, description: The field next of the previous response, schema: { type: string } }
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Records" } } } }
        default: *failure
  /record:
    get:
      summary: One record. Its key and value are cut after 64,000 bytes
      parameters: &position
        - *name
        - { name: partition, in: query, required: true, schema: *natural }
        - { name: offset, in: query, required: true, schema: *natural }
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/RecordDetail" } } } }
        default: *failure
  /record.bin:
    get:
      summary: The whole value of one record
      parameters: *position
      responses:
        "200": { description: The bytes, content: { application/octet-stream: {} } }
        default: *failure
  /configs:
    get:
      summary: The settings and dynamic configs of the brokers, or the configs of one topic
      parameters: [{ name: name, in: query, description: A topic, schema: { type: string } }, *page, *search]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Configs" } } } }
        default: *failure
  /users:
    get:
      summary: The users with a password
      parameters: [*page, *search]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Users" } } } }
        default: *failure
  /acls:
    get:
      summary: The ACLs. The search is for principals and names of resources
      parameters: [*page, *search]
      responses:
        "200": { description: The screen, content: { application/json: { schema: { $ref: "#/components/schemas/Acls" } } } }
        default: *failure
components:
  securitySchemes:
    basic: { type: http, scheme: basic }
    token: { type: http, scheme: bearer, bearerFormat: JWT, description: Needs the setting console_token_listener }
  parameters:
    name: { name: name, in: query, required: true, schema: { type: string } }
    window: { name: window, in: query, description: The period of rates and charts, schema: { enum: [5m, 1h, 24h], default: 5m } }
    page: { name: page, in: query, description: A page has 50 rows, schema: { type: integer, minimum: 1, default: 1 } }
    search: { name: search, in: query, description: A part of the name in any case, schema: { type: string } }
    sort: { name: sort, in: query, schema: { enum: [cost, name, received, stored, put, get, storage, cross_zone], default: cost } }
  responses:
    Failure:
      description: >-
        400 for an invalid parameter, 401 without a valid login, 403 without permission, 404 for an unknown name,
        410 if this broker does not have the position in from or after,
        429 after too many failed logins, 503 if the data is not available now (retry)
      content:
        application/json: { schema: { type: object, properties: { answer: &answer { $ref: "#/components/schemas/Answer" } } } }
        text/plain: { schema: { type: string, description: "The broker is starting, stopping or busy, or requires TLS" } }
  schemas:
    Severity: { enum: [ok, info, warning, critical] }
    Answer:
      type: object
      properties:
        severity: &severity { $ref: "#/components/schemas/Severity" }
        headline: &string { type: string }
        detail: *string
    Paging:
      type: object
      properties: { page: &integer { type: integer }, pages: *integer, rows: *integer }
    Coverage:
      type: object
      description: What the rates are based on
      properties:
        window: *string
        seconds: &number { type: number }
        missing_brokers: &integers { type: array, items: *integer }
    Dollars:
      type: object
      description: The total is the sum of all five
      properties:
        put: *number
        get: *number
        storage: *number
        cross_zone: *number
        cross_zone_estimated: { type: number, description: For clients whose zone is not known }
    Overview:
      type: object
      properties:
        answer: *answer
        problems: &problems
          type: array
          description: The most severe one first
          items:
            type: object
            properties:
              severity: *severity
              title: *string
              advice: *string
              command: &optional_string { type: [string, "null"] }
              link: *optional_string
        brokers: *integer
        brokers_up: *integer
        zones: *integer
        topics: *integer
        partitions: *integer
        coverage: &coverage { $ref: "#/components/schemas/Coverage" }
        received_bytes_per_second: *number
        sent_bytes_per_second: *number
        dollars_per_month: *number
        throughput:
          type: array
          items:
            type: object
            properties: { time_ms: *integer, received_bytes_per_second: *number, sent_bytes_per_second: *number }
        events:
          type: array
          description: Seen by the responding broker, newest first
          items: { type: object, properties: { time_ms: *integer, severity: *severity, text: *string } }
    Traffic:
      type: object
      properties: { from: *string, to: *string, bytes_per_second: *number, dollars_per_month: *number }
    Zones:
      type: object
      properties:
        answer: *answer
        coverage: *coverage
        zones: &strings { type: array, items: *string }
        client_traffic:
          type: array
          description: Both directions. `from` is the zone of the client or `unknown`, `to` that of the broker
          items: &traffic { $ref: "#/components/schemas/Traffic" }
        broker_traffic: { type: array, items: *traffic }
        misaligned_clients:
          type: array
          items:
            type: object
            properties:
              client_id: *string
              address: *string
              client_zone: *optional_string
              reason: *string
              fix: *string
              bytes_per_second: *number
              dollars_per_month: *number
        paging: &paging { $ref: "#/components/schemas/Paging" }
    Topics:
      type: object
      properties:
        answer: *answer
        coverage: *coverage
        dollars_per_month: &dollars { $ref: "#/components/schemas/Dollars" }
        topics:
          type: array
          items:
            type: object
            properties:
              topic: { type: string, description: "Also `(cluster)`, `(other)`, and deleted topics with recent cost" }
              partitions: &optional_integer { type: [integer, "null"] }
              stored_bytes: *optional_integer
              received_bytes_per_second: *number
              sent_bytes_per_second: *number
              dollars_per_month: *dollars
        paging: *paging
    Topic:
      type: object
      properties:
        answer: *answer
        topic: *string
        id: *string
        coverage: *coverage
        received_bytes_per_second: *number
        sent_bytes_per_second: *number
        dollars_per_month: *dollars
        groups:
          type: array
          maxItems: 20
          items:
            type: object
            properties: { group: *string, lag: *optional_integer, lag_seconds: &optional_number { type: [number, "null"] } }
        configs:
          type: array
          items: { type: object, properties: { name: *string, value: *string, source: { enum: [topic, broker, cluster, default] } } }
        partitions:
          type: array
          description: As in `milepost topics describe --json`. Offsets and sizes are absent if no replica has responded
          items:
            type: object
            properties:
              partition: *integer
              shard: *integer
              leader: *optional_integer
              replicas: *integers
              log_start_offset: *integer
              high_watermark: *integer
              pointers: *integer
              objects: *integer
              levels: *integers
              bytes: *integer
        paging: *paging
    Durations:
      type: object
      properties: { requests: *integer, mean_seconds: *optional_number, p50_seconds: *optional_number, p99_seconds: *optional_number }
    Latency:
      type: object
      properties:
        answer: *answer
        coverage: *coverage
        produce: &durations { $ref: "#/components/schemas/Durations" }
        fetch: *durations
        produce_stages: &stages { type: array, items: { type: object, properties: { stage: *string, durations: *durations } } }
        fetch_stages: *stages
        put_advice: *string
        limited_producers:
          type: array
          maxItems: 50
          description: Producers that their window has limited in the last minute
          items:
            type: object
            properties:
              client_id: *string
              address: *string
              topic: { type: string, description: The topic with most of its recent bytes }
              window:
                type: object
                properties:
                  cause: { enum: [full_batches, one_partition_per_request] }
                  requests: *integer
                  batch_bytes: *integer
                  latency_seconds: *number
                  has_full_requests: { type: boolean, description: Five requests in flight have reached the default max.request.size }
              allows_journal: { type: boolean, description: Its topics have the storage class auto or journal }
              journal_dollars_per_month: { type: [number, "null"], description: Null unless the storage class auto prevents the limit }
              fix: *string
        brokers:
          type: array
          items: { type: object, properties: { broker: *integer, produce: *durations, fetch: *durations, puts_per_second: *number } }
        history:
          type: array
          items: { type: object, properties: { time_ms: *integer, produce: *durations, fetch: *durations } }
    GroupSummary:
      type: object
      properties:
        group: *string
        type: *string
        state: *string
        member_count: *integer
        topic_count: *integer
        topics: { type: array, maxItems: 20, items: *string }
        lag: *optional_integer
        lag_seconds: *optional_number
        trend: { enum: [growing, steady, shrinking, null] }
    Groups:
      type: object
      properties:
        answer: *answer
        groups: { type: array, items: &group { $ref: "#/components/schemas/GroupSummary" } }
        paging: *paging
    Group:
      type: object
      properties:
        answer: *answer
        summary: *group
        history:
          type: array
          items: { type: object, properties: { time_ms: *integer, lag: *integer, lag_seconds: *number } }
        open_transactions:
          type: array
          maxItems: 20
          description: Open for 30 s or more in partitions that the group has not read to the end, oldest first
          items:
            type: object
            properties: { transactional_id: { type: [string, "null"], description: Null without the permission Describe on it }, open_seconds: *number, timeout_seconds: *number, partition_count: *integer }
        members:
          type: array
          maxItems: 100
          description: As in `milepost groups describe --json`
          items:
            type: object
            properties:
              member: *string
              instance_id: *optional_string
              client_id: *string
              host: *string
              rack: *optional_string
              assignment: { type: object, additionalProperties: *integers }
        partitions:
          type: array
          items:
            type: object
            properties:
              topic: *string
              client_id: *optional_string
              partition: *integer
              committed_offset: *optional_integer
              high_watermark: *optional_integer
              lag: *optional_integer
              lag_seconds: *optional_number
              interpolated: &boolean { type: boolean }
              below_log_start: *boolean
        paging: *paging
    Brokers:
      type: object
      properties:
        answer: *answer
        brokers:
          type: array
          description: As in `milepost cluster --json`, and the fields from `needed_by` on
          items:
            type: object
            properties:
              broker: *integer
              zone: *string
              address: *string
              alive: *boolean
              draining: *boolean
              answers: *boolean
              epoch: *integer
              release: *string
              format_levels: { type: object, properties: { min: *integer, max: *integer } }
              shards_led: *integer
              replicas: *integer
              store_gets: *integer
              store_get_bytes: *integer
              needed_by: { type: array, items: *integer, description: Shards that have no majority without this broker }
              impairment: { type: [string, "null"], description: Why the broker is impaired }
              has_unstored_records: { type: [boolean, "null"], description: Journal or early records are overdue in the bucket }
              client_bytes_per_second: *optional_number
              health:
                type: [object, "null"]
                properties:
                  version: *string
                  uptime_seconds: *integer
                  disk_free_bytes: *integer
                  disk_bytes: *integer
                  state_bytes: *integer
                  state_limit_bytes: *integer
                  largest_state: *string
                  reads: *integer
                  store_reads: *integer
                  uploads_fail: *boolean
                  unavailable_buckets: *strings
                  diverged_shards: *integers
                  throttled_shards: *integer
                  damaged_objects: *integer
                  bucket_conflict: *boolean
                  certificate_seconds_left: *optional_integer
        journals:
          type: array
          description: Of the brokers that have responded
          items:
            type: object
            properties:
              broker: *integer
              falls_back: { type: boolean, description: Journal topics have used the bucket in the last minute }
              loses_early_records: { type: boolean, description: In the last hour }
              status:
                type: object
                description: Counts are since the start of the broker
                properties:
                  journal_bytes: *integer
                  journal_bytes_max: *integer
                  oldest_segment_seconds: *number
                  damaged_files: *integer
                  obstacle: { type: [string, "null"], description: Why journal topics would use the bucket now }
                  fallbacks: *integer
                  chunks: *integer
                  written_bytes: *integer
                  segments: *integer
                  failed_appends: *integer
                  served_bytes: *integer
                  auto_uses_journal: *boolean
                  auto_changes: *integer
                  auto_reason: { type: [string, "null"], description: Null until a topic of the class auto gets records }
                  early_records: *integer
                  early_records_lost: *integer
        shards:
          type: array
          description: As in `milepost cluster --json`, with the last three fields in addition
          items:
            type: object
            properties:
              shard: *integer
              replication_factor: *integer
              partitions: *integer
              leader: *optional_integer
              preferred: *optional_integer
              term: *optional_integer
              committed: *optional_integer
              replicas:
                type: array
                items:
                  type: object
                  properties: { broker: *optional_integer, voter: *boolean, lag: *optional_integer, silent_ms: *optional_integer }
              moving: *boolean
              healthy_voters: *integers
              spare_voters: *integer
              has_majority: *boolean
        paging: *paging
        different_settings:
          type: array
          items:
            type: object
            properties:
              name: *string
              brokers: { type: array, items: *integers, description: "For each value, the brokers that have it" }
    Recovery:
      type: object
      properties:
        answer: *answer
        state:
          enum: [needs_upgrade, "off", starting, current, stalled, unknown]
          description: Of the log archive. It is unknown if no controller responds
        oldest_time_ms: { type: [integer, "null"], description: "The oldest restore point, if there is one" }
        newest_time_ms: { type: [integer, "null"], description: The last segment. It can be old in an idle cluster }
        lag_seconds: { type: [number, "null"], description: How long a round with all shards is overdue }
        absent_shards: { type: array, items: *integer, description: Shards that the last successful round did not reach }
        rehearsal_time_ms: { type: [integer, "null"], description: When the controller last loaded the newest restore point }
        rehearsal_problem: { type: [string, "null"], description: Why that has failed }
        omits_secrets: { type: boolean, description: "Without archive_key_file, the archive lacks unknown broker configs. Up to release 0.2.2, also the users" }
    MirrorProgress:
      type: object
      description: Of the topics that are being copied. A value is null while it is not known
      properties:
        records: { type: [integer, "null"], description: Offsets between the log starts and the ends at the source }
        lag_records: *optional_integer
        lag_seconds: { type: [integer, "null"], description: Since the latest time whose records are all copied }
        seconds_left: { type: [integer, "null"], description: Null unless a backlog shrinks }
    Mirrors:
      type: object
      properties:
        answer: *answer
        problems: *problems
        mirrors:
          type: array
          items:
            type: object
            properties:
              mirror: *string
              state: { enum: [running, paused, unreachable, unknown, deleted], description: Unknown if no controller responds }
              source_cluster_id: *optional_string
              bytes_per_second_max: *optional_integer
              topics: { type: object, additionalProperties: *integer, description: The number in each state }
              progress: &progress { $ref: "#/components/schemas/MirrorProgress" }
              poll_age_seconds: *optional_integer
              group_offsets_age_seconds: *optional_integer
              problems: { type: array, items: *string, description: Those that concern no single copy }
              notes: { type: array, items: *string, description: What the mirror leaves out on purpose }
        topics:
          type: array
          items:
            type: object
            properties:
              topic: *string
              mirror: { type: string, description: Empty for a demoted topic that no mirror has written }
              state: { enum: [copying, mirroring, paused, failed, promoting, switching, promoted, read_only] }
              progress: *progress
              groups: { type: object, properties: { equal: *integer, behind: *integer, local: *integer } }
              groups_behind: &first_strings { type: array, maxItems: 20, items: *string }
              problems: *first_strings
              waiting_for: *first_strings
              skipped_records: *integer
              promoted_at_ms: *optional_integer
              late_records: *integer
              late_writes:
                type: array
                maxItems: 20
                description: Offsets at the source after the end of the promoted copy. end_offset is exclusive
                items: { type: object, properties: { partition: *integer, first_offset: *integer, end_offset: *integer } }
        paging: *paging
    RecordField:
      type: [object, "null"]
      properties:
        encoding: { enum: [text, hex] }
        content: { type: string }
        bytes: { type: integer, description: The whole length }
        truncated: { type: boolean }
    Record:
      type: object
      properties:
        partition: *natural
        offset: *natural
        timestamp: { type: integer, description: Milliseconds since 1970 }
        key: &field { $ref: "#/components/schemas/RecordField" }
        value: *field
        headers: { type: array, maxItems: 32, items: { type: object, properties: { key: *field, value: *field } } }
        header_count: *natural
    RecordDetail:
      type: object
      properties: { answer: *answer, record: &record { $ref: "#/components/schemas/Record" } }
    Records:
      type: object
      properties:
        answer: *answer
        records: { type: array, items: *record }
        partitions:
          type: array
          description: Those that this request has visited
          items:
            type: object
            properties: { partition: *natural, log_start_offset: *natural, last_stable_offset: *natural, high_watermark: *natural }
        scanned_records: *natural
        scanned_bytes: { type: integer, description: After decompression }
        unread_offsets: { type: [integer, "null"], description: What next still has to read. Only with order=newest }
        tail: { type: [string, "null"], description: For the parameter after. Only with order=newest and without from }
        skipped: { type: [string, "null"], description: A sentence about a batch that is invalid or too large }
        next: { type: [string, "null"], description: "Repeat the request with this as from, even without records. Null at the end" }
    Configs:
      type: object
      properties:
        answer: *answer
        paging: { $ref: "#/components/schemas/Paging" }
        configs:
          type: array
          items:
            type: object
            properties:
              name: { type: string }
              value: { type: [string, "null"], description: "With *** for secrets" }
              source: { enum: [topic, broker, cluster, flag, variable, file, default] }
              brokers: { type: array, items: *natural, description: Empty for all }
    Users:
      type: object
      properties:
        answer: *answer
        paging: { $ref: "#/components/schemas/Paging" }
        users:
          type: array
          items:
            type: object
            properties:
              user: { type: string }
              mechanisms: { type: array, items: { type: string } }
              super_user: { type: boolean }
    Acls:
      type: object
      properties:
        answer: *answer
        paging: { $ref: "#/components/schemas/Paging" }
        acls:
          type: array
          items:
            type: object
            properties:
              principal: { type: string }
              host: { type: string }
              permission: { enum: [Allow, Deny] }
              operation: { type: string }
              resource_type: { type: string }
              pattern_type: { enum: [Literal, Prefixed] }
              resource_name: { type: string }

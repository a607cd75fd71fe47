openapi: 3.1.0
info:
  title: Leat
  version: 0.4.0
  summary: A serverless event store and stream store on an object-store bucket
  license:
    name: Apache-2.0
    identifier: Apache-2.0
  description: |
    Leat has two HTTP APIs: the **S2 API** under `/v1` for streams of records, and **Durable Streams** under `/ds` and
    `/v1/stream` for streams of messages.

    Names in paths are percent-encoded: the stream `a/b` is `/v1/streams/a%2Fb`. Request bodies may be compressed with `gzip` or `zstd`.

    Unknown fields, parameters and headers are ignored, with these exceptions:

    - A clear mistake gets 400 with the right name: a typing error, a field in the wrong place, or a name from another event store, such
      as `data`, `type`, `expected_version`, `If-Match` or `ES-ExpectedVersion`.
    - A configuration without `retention_policy` refuses `ttl`, `max_age`, `age`, `infinite` and other names that begin with `retention`.
      One without `delete_on_empty.min_age_secs` refuses `min_age`. These names also count with a unit, as in `ttl_seconds`. A field that is `null` counts as absent.
      Within an unknown object, only `retention_policy` and `min_age_secs` themselves are refused.
    - An append takes a retention only in the header `s2-stream-config`. One in its body gets 400 if the append would create the stream
      with another retention.
    - A write of a stream, a snapshot or a basin refuses a condition that it would not check, such as `Stream-Record-Match`.
      A read of a Durable Stream refuses `record`, `tail_records`, `max_records` and `record_view`.
    - The routes for events refuse all unknown fields and parameters.
    - Access tokens, links, the settings of feeds and subscriptions, and the acknowledgement of a wake refuse all unknown fields.
    - A request that can destroy data refuses every unknown query parameter. These are each `DELETE`, an erasure, an append with a trim,
      `PUT` and `PATCH` of a stream, `PUT` of a feed or snapshot, and `PATCH` of a subscription. A `DELETE` also refuses any body other
      than `{}` or `null`.

    Each response to a token with `auto_prefix_streams` has the header `leat-namespace`, a hash of the prefix. A client can tell by it
    that one name means different streams for two tokens.

    A server that runs with `--read-only` refuses each change with 403 `permission_denied`, and adds the header `leat-read-only: true` to its
    responses. It cannot collect a feed. So a response that rests on a feed has `leat-uncollected: true` while that feed may lack changes, and a
    page of events then also has a `warning`.

    A Lambda function with streamed responses sends no empty body. An empty read gets a compressed body or the status 204, and other
    empty responses get a line break.

    Generated clients write only JSON to Durable Streams, which have SDKs of their own. The Java client sends a missing body as the message
    `null`, so create such a stream with an empty list. It also leaves out fields that are `null`, so reset a setting by sending its default.

    ## Errors

    Errors are JSON with `code` and `message`. Decide by the status and the code, not by the message. An operation lists the
    errors that have a meaning of their own. Its response `default` stands for the others.

    "Nothing was stored" refers to the requested change: a refused append can still have created its stream. Enabling or removing a
    feed, and building an event index, can have begun despite a 409, 429 or 503. The same request or a sweep continues them.

    | Status | Code of the S2 API | Meaning |
    |---|---|---|
    | 400 | `bad_header` | a header is missing or malformed |
    | 400 | `bad_path` | a name in the path is invalid |
    | 400 | `bad_query` | a query parameter is malformed |
    | 400 | `bad_json` | the JSON body is malformed |
    | 400 | `bad_proto` | the protobuf body is malformed |
    | 400 | `bad_frame` | a frame of a session is malformed |
    | 400 | `decryption_failed` | the encryption key is not the one of a record |
    | 401 | `authn` | the token is missing or wrong |
    | 403 | `permission_denied` | the token does not permit the request, the basin is protected, the stream is a feed, the server is read-only, or a web page of another origin sent it |
    | 404 | `basin_not_found` | the basin does not exist |
    | 404 | `stream_not_found` | the stream does not exist |
    | 404 | `access_token_not_found` | the access token does not exist |
    | 404 | `feed_not_found` | the basin or bucket has no feed |
    | 404 | `subscription_not_found` | the subscription does not exist |
    | 404 | `not_found` | the path does not exist |
    | 405 | `method_not_allowed` | the path does not support the method |
    | 408 | `request_timeout` | the body arrived too slowly |
    | 409 | `basin_deletion_pending` | the basin is being deleted |
    | 409 | `resource_already_exists` | the name is in use |
    | 409 | `transaction_conflict` | a concurrent change was committed first; send the request again |
    | 409 | `id_in_use` | an event has the id of the first event, but the request is no repeat, or cannot be compared (`reason` is `erased`). With `skip_stored`, the event at `index` has the id of a different event |
    | 409 | `beyond_end` | `after` of the condition is a position that the stream does not have |
    | 409 | `other_history` | the stream was created again, restored or recovered since the read |
    | 409 | `other_edition` | events were erased, repaired, trimmed or have expired since a state was folded |
    | 409 | `unknown_mark` | the stream does not know what was erased since the mark in `since`; read all events again |
    | 409 | `events_gone` | events that the read asks for, or that the condition must check, were trimmed or have expired. Check the stream's retention. If they should have been kept, `leat repair --untrim POSITION BASIN STREAM` can bring them back (see docs/operate/repair.md). A read after `oldest` minus 1 leaves out the missing events |
    | 412 | `condition_failed` | an event matches the condition; read and decide again |
    | 421 | `misdirected_request` | the request is for another host |
    | 422 | `invalid` | a value is outside its limits, or values contradict each other |
    | 429 | `rate_limited` | too much is queued, nothing was stored; send the request again after `retry-after-ms` |
    | 499 | `client_hangup` | the client disconnected before its body was complete |
    | 500 | `other` | the server has a defect |
    | 500 | `storage` | stored data is damaged, or nobody knows whether the request had an effect |
    | 501 | `not_implemented` | this connection does not support the request |
    | 503 | `server_draining` | the server shuts down, nothing was stored; send the request again |
    | 503 | `unavailable` | the object store does not answer, nothing was stored; send the request again |

    | Status | Code of Durable Streams | Meaning |
    |---|---|---|
    | 400 | `bad_request` | the request is malformed |
    | 400 | `bad_epoch` | a new epoch of a producer must start with the number 0, or its request 1, 2 or 3 is stored with other content |
    | 400 | `beyond_tail` | the offset lies beyond the end of the stream |
    | 400 | `webhook_url_rejected` | the address of the receiver is not allowed |
    | 401 | `token_invalid` | the bearer token is not that of a wake of this subscription |
    | 403 | `stale_epoch` | a newer epoch of this producer exists, or its epoch began with another request 0 |
    | 403 | `permission_denied` | the token does not permit the request, the bucket is protected, the stream is a feed, or the server is read-only |
    | 404 | `not_found` | no such bucket, stream or snapshot |
    | 408 | `request_timeout` | the body arrived too slowly |
    | 409 | `already_exists`, `bucket_exists`, `taken` | the name is in use, or the stream has other properties |
    | 409 | `bucket_not_empty` | the bucket contains streams |
    | 409 | `closed` | the stream is closed |
    | 409 | `content_type` | the stream has another content type |
    | 409 | `gap` | an earlier append of the producer is missing |
    | 409 | `duplicate` | the append is stored already |
    | 409 | `stream_seq` | `stream-seq` does not increase |
    | 409 | `too_many_producers`, `too_many_forks` | the stream has no room for another one |
    | 409 | `source_deleted` | the source of the fork is deleted |
    | 409 | `older_snapshot`, `current_snapshot`, `beyond_tail` | the snapshot cannot be stored or deleted |
    | 409 | `subscription_already_exists` | the subscription has other settings |
    | 409 | `already_claimed`, `no_pending_work` | there is nothing to claim |
    | 409 | `fenced` | the wake has ended |
    | 410 | `deleted` | the stream is deleted, but still has forks |
    | 410 | `trimmed` | a snapshot replaced the messages, or the events of a feed have expired |
    | 412 | `other_state` | `if-match`, `if-none-match` or `incarnation` does not hold |
    | 413 | `too_large` | the body is larger than 4 MiB |
    | 429 | `rate_limited` | nothing was stored; send the request again after `retry-after` seconds |
    | 500 | `storage` | as above |
    | 503 | `busy`, `server_draining`, `unavailable` | nothing was stored; send the request again after `retry-after` seconds |

servers:
  - url: http://localhost:4437
    description: A server on this machine
  - url: '{origin}'
    description: Another server or function
    variables:
      origin:
        default: https://leat.example

security:
  - token: []

tags:
  - name: Records
    description: Append to streams of the S2 API, and read them
  - name: Events
    description: Records with a type and tags, read by query and appended on a condition
  - name: Streams
    description: Streams of the S2 API
  - name: Basins
    description: A basin contains streams and their default configuration
  - name: Durable Streams
    description: Streams of messages, each with one content type
  - name: Buckets
    description: A bucket contains Durable Streams
  - name: Feeds
    description: One ordered stream with the changes of all streams of a basin or bucket
  - name: Snapshots
    description: A document that replaces the first messages of a Durable Stream
  - name: Subscriptions
    description: Calls of your code when streams change
  - name: Access
    description: Access tokens, and links for web pages
  - name: Details
    description: What the web console shows. These requests only read, and the S2 API does not define them
  - name: Usage
    description: Use, size and cost of basins and buckets
  - name: Locations
    description: A store has one location
  - name: Server
    description: Health and metrics of a server, and its web console

paths:
  /v1/basins:
    get:
      operationId: listBasins
      summary: List basins
      tags: [Basins]
      parameters:
        - $ref: '#/components/parameters/Prefix'
        - $ref: '#/components/parameters/StartAfter'
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: One page, in the order of the names
          content:
            application/json:
              schema:
                type: object
                required: [basins, has_more]
                properties:
                  basins:
                    type: array
                    maxItems: 1000
                    items: { $ref: '#/components/schemas/BasinInfo' }
                  has_more: { $ref: '#/components/schemas/HasMore' }
        '400': { $ref: '#/components/responses/Malformed' }
        default: { $ref: '#/components/responses/Error' }
    post:
      operationId: createBasin
      summary: Create a basin
      description: A request that repeats an earlier one with the same `s2-request-token` is answered like the first.
      tags: [Basins]
      parameters:
        - $ref: '#/components/parameters/RequestToken'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [basin]
              properties:
                basin: { $ref: '#/components/schemas/BasinName' }
                config:
                  anyOf:
                    - $ref: '#/components/schemas/BasinConfig'
                    - type: 'null'
                location: { $ref: '#/components/schemas/OptionalLocation' }
            example:
              basin: orders-eu
              config: { create_stream_on_append: true }
      responses:
        '201': { $ref: '#/components/responses/Basin' }
        '400': { $ref: '#/components/responses/Malformed' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/basins/{basin}:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
    get:
      operationId: getBasinConfig
      summary: Get the configuration of a basin
      tags: [Basins]
      responses:
        '200': { $ref: '#/components/responses/BasinConfig' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    put:
      operationId: ensureBasin
      summary: Create a basin, or replace its configuration
      description: >-
        A field that is left out gets its default, with two exceptions that protect data. The basin keeps its `stream_cipher`
        and its default `retention_policy`. Use `PATCH` with null to remove them.
      tags: [Basins]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                config:
                  anyOf:
                    - $ref: '#/components/schemas/BasinConfig'
                    - type: 'null'
                location: { $ref: '#/components/schemas/OptionalLocation' }
      responses:
        '200': { $ref: '#/components/responses/Basin' }
        '201': { $ref: '#/components/responses/Basin' }
        '400': { $ref: '#/components/responses/Malformed' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    patch:
      operationId: reconfigureBasin
      summary: Change the configuration of a basin
      tags: [Basins]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/BasinReconfiguration' }
      responses:
        '200': { $ref: '#/components/responses/BasinConfig' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteBasin
      summary: Delete a basin with all its streams
      tags: [Basins]
      responses:
        '202': { $ref: '#/components/responses/Deleted' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/Error' }

  /v1/basins/{basin}/protection:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
    get:
      operationId: getBasinProtection
      summary: Find out whether a basin is protected
      tags: [Basins]
      responses: &protection_responses
        '200':
          description: The protection
          content: &protection
            application/json:
              schema: { $ref: '#/components/schemas/Protection' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    put:
      operationId: setBasinProtection
      summary: Protect a basin, or lift its protection
      description: Needs the operation `reconfigure-basin`. Lifting it, or allowing erasures, also needs `delete-basin`.
      tags: [Basins]
      requestBody:
        required: true
        content: *protection
      responses: *protection_responses

  /v1/basins/{basin}/feed:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
    get:
      operationId: getBasinFeed
      summary: Show the feed of a basin
      description: Needs the operation `get-basin-config`. The events are read like a stream, by the name of the feed.
      tags: [Feeds]
      responses: &feed_responses
        '200':
          description: The feed
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Feed' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    put:
      operationId: enableBasinFeed
      summary: Enable the feed of a basin, or change its retention
      description: |
        Needs `reconfigure-basin` and all streams. After 503, the same request continues the work. A new feed needs a
        `retention_policy`, unless the `default_stream_config` of the basin has one. It also needs `history` if the basin has streams.

        Enabling and removing a feed visit every stream, while appends continue. With `create_stream_on_read`, a reader that comes too
        early creates an ordinary stream with the name of the feed. Delete that first.

        Filtered reads of the records of a feed have these rules:

        - One batch searches up to 16,000 events or 16 MiB, for about half a second. If the last events did not match, it ends with a
          record of type `progress` that says how far it got.
        - `count`, `bytes` and `wait` consider only matches, but `tail_offset` counts all events. `timestamp` and `until` refer to the
          time at which an event entered the feed.

        While a stream holds up the feed, requests that need its current end get 503, or 500 for damage. That includes a new
        subscription without `position`, and the creation of a stream that was just deleted.

        The metric `leat_feed_obstacles` then names the stream and the way out:

        | Cause | `remedy` |
        |---|---|
        | The store does not answer | `wait` |
        | The store refuses an object | `grant_access` |
        | The express store does not answer, or has lost a stream | `wait_or_recover`, `recover` |
        | This process lacks the express store, or is too old | `reconfigure` |
        | A stream or the feed is damaged | `repair` |
      tags: [Feeds]
      requestBody: &feed_settings
        content:
          application/json:
            schema: { $ref: '#/components/schemas/FeedSettings' }
      responses: *feed_responses
    delete:
      operationId: removeBasinFeed
      summary: Remove the feed of a basin with its events
      description: Needs `reconfigure-basin` and all streams. After 503, the same request continues the work.
      tags: [Feeds]
      responses: &feed_removal
        '204':
          description: The feed is removed
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams:
    parameters:
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    get:
      operationId: listStreams
      summary: List the streams of a basin
      tags: [Streams]
      parameters:
        - $ref: '#/components/parameters/Prefix'
        - $ref: '#/components/parameters/StartAfter'
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: One page, in the order of the names
          content:
            application/json:
              schema:
                type: object
                required: [streams, has_more]
                properties:
                  streams:
                    type: array
                    maxItems: 1000
                    items: { $ref: '#/components/schemas/StreamInfo' }
                  has_more: { $ref: '#/components/schemas/HasMore' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    post:
      operationId: createStream
      summary: Create a stream
      description: |
        A request that repeats an earlier one with the same `s2-request-token` is answered like the first.

        `delete_on_empty` deletes a stream that has been empty and unused for the given time, or up to a quarter longer, with the next
        sweep. That includes a stream that was never written, whatever its retention is.
        If its records must expire first, the delay can also reach a quarter of the retention.
      tags: [Streams]
      parameters:
        - $ref: '#/components/parameters/RequestToken'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [stream]
              properties:
                stream: { $ref: '#/components/schemas/StreamName' }
                config:
                  anyOf:
                    - $ref: '#/components/schemas/StreamConfig'
                    - type: 'null'
            example:
              stream: order-42
              config: { retention_policy: { age: 604800 } }
      responses:
        '201': { $ref: '#/components/responses/Stream' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    get:
      operationId: getStreamConfig
      summary: Get the configuration of a stream
      tags: [Streams]
      responses:
        '200': { $ref: '#/components/responses/StreamConfig' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    put:
      operationId: ensureStream
      summary: Create a stream, or replace its configuration
      description: >-
        A field that is left out gets the default of the basin. But without a `retention_policy`, the stream keeps a retention
        that it got from a request, its basin or its first event. The built-in 7 days change only to a longer default of the basin.
      tags: [Streams]
      requestBody:
        content:
          application/json:
            schema: { $ref: '#/components/schemas/StreamConfig' }
      responses:
        '200': { $ref: '#/components/responses/Stream' }
        '201': { $ref: '#/components/responses/Stream' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    patch:
      operationId: reconfigureStream
      summary: Change the configuration of a stream
      tags: [Streams]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/StreamReconfiguration' }
      responses:
        '200': { $ref: '#/components/responses/StreamConfig' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteStream
      summary: Delete a stream with its records
      tags: [Streams]
      parameters:
        - name: erase
          in: query
          description: Also erase the copies of its records, even if the stream was deleted earlier
          schema: { type: boolean }
      responses:
        '200': { $ref: '#/components/responses/Erased' }
        '202':
          description: Clients do not see it any more. Only with `erase` there is a body, and the erasure is not complete yet
          content:
            # Stands for the empty body. Some generators parse every response as its first type.
            text/plain:
              schema: { type: [string, 'null'], enum: [null] }
            application/json:
              schema: { $ref: '#/components/schemas/Erased' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}/records:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
      - $ref: '#/components/parameters/EncryptionKey'
      - $ref: '#/components/parameters/StreamConfigHeader'
      - $ref: '#/components/parameters/Format'
    get:
      operationId: read
      summary: Read records, or follow a stream
      description: |
        `accept` selects the response:

        - `application/json`: one batch of at most 1,000 records and 1 MiB.
        - `application/protobuf`: the same as message `ReadBatch` of the S2 API.
        - `text/event-stream`: server-sent events until `count`, `bytes`, `until` or `wait` ends the read. Without them, the
          stream is followed. An event `batch` contains records, `ping` the tail, `error` the reason why the connection
          ends. The last event of a complete read is `[DONE]`. A `ping` comes every 5 to 15 idle seconds. With `clamp=true` and
          without `count`, `bytes`, `until` and `wait`, the errors `server_draining` and `unavailable` are in a comment instead of `data`.
          Each `batch` has an id for `last-event-id`. So has a first `ping` or `error`, if the start depends on the tail.

        A request with `content-type: s2s/proto` gets the frames of a read session.

        Without `seq_num`, `timestamp` and `tail_offset`, a read starts at the tail. Such a follower gets all records that are appended
        after its first `ping`. With `count`, `bytes` or `until`, a read waits only if it has `wait`. If the store does not answer at the
        end of a `wait`, the read fails with `unavailable`.
        Each reconnect restarts the `wait`. On Lambda, keep it below the timeout of the function, or the read never ends.
      tags: [Records]
      security: [{ token: [] }, { link: [] }]
      parameters: &read_parameters
        - name: seq_num
          in: query
          description: Start at this sequence number
          schema: { $ref: '#/components/schemas/Number' }
        - name: timestamp
          in: query
          description: Start at the first record with this timestamp or a later one. It must be below `until`
          schema: { $ref: '#/components/schemas/Number' }
        - name: tail_offset
          in: query
          description: Start this many records before the tail
          schema: { $ref: '#/components/schemas/Number' }
        - name: clamp
          in: query
          description: Start at the tail if the start lies beyond it. Otherwise, such a read is answered with 416
          schema: { type: boolean }
        - name: count
          in: query
          description: Largest number of records. A single response has at most 1,000
          schema: { $ref: '#/components/schemas/Number' }
        - name: bytes
          in: query
          description: Largest metered size of the records. A single response has at most 1 MiB
          schema: { $ref: '#/components/schemas/Number' }
        - name: until
          in: query
          description: End before the first record with this timestamp or a later one
          schema: { $ref: '#/components/schemas/Number' }
        - name: wait
          in: query
          description: Wait at the tail for this many seconds for new records. A single response waits for 60 s at most
          schema: { type: integer, format: int64, minimum: 0, maximum: 4294967295 }
        - $ref: '#/components/parameters/MaxAge'
        - $ref: '#/components/parameters/FeedPrefix'
        - $ref: '#/components/parameters/FeedTypes'
      responses:
        '200':
          description: Records
          content:
            application/json:
              schema: { $ref: '#/components/schemas/ReadBatch' }
            application/protobuf:
              schema: { $ref: '#/components/schemas/Protobuf' }
            text/event-stream:
              schema:
                type: string
                examples:
                  - |+
                    event: batch
                    id: 0,1,10:7c1e52a09b3d46f8
                    data: {"records":[{"seq_num":0,"timestamp":1796042466299,"body":"hi"}]}

            s2s/proto:
              schema: { $ref: '#/components/schemas/Frames' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '416': { $ref: '#/components/responses/BeyondTail' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    post:
      operationId: append
      summary: Append records
      description: |
        All records of a batch are stored, or none. A batch has at most 1,000 records and 1 MiB.

        A record with one header whose name is empty is a command. The value is `trim`, with a sequence number of 8 bytes in
        big-endian order as body, or `fence`, with the new fencing token as body. An empty token is that of a new stream. A trim beyond
        the tail also removes its own record.

        A request with `content-type: s2s/proto` starts an append session, which needs HTTP/2 and is not available in functions.
      tags: [Records]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/AppendInput' }
            example:
              records:
                - body: created
                  headers: [[type, order]]
          application/protobuf:
            schema: { $ref: '#/components/schemas/Protobuf' }
          s2s/proto:
            schema: { $ref: '#/components/schemas/Frames' }
      responses:
        '200':
          description: The records are stored
          content:
            application/json:
              schema: { $ref: '#/components/schemas/AppendAck' }
            application/protobuf:
              schema: { $ref: '#/components/schemas/Protobuf' }
            s2s/proto:
              schema: { $ref: '#/components/schemas/Frames' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '412':
          description: The fencing token or the next sequence number is another one. Nothing was stored
          content:
            application/json:
              schema:
                type: object
                minProperties: 1
                maxProperties: 1
                properties:
                  fencing_token_mismatch:
                    type: string
                    description: Fencing token of the stream
                  seq_num_mismatch:
                    description: Sequence number of the next record
                    $ref: '#/components/schemas/Number'
        '422': { $ref: '#/components/responses/Invalid' }
        '501': { $ref: '#/components/responses/NotSupported' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}/records/tail:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    get:
      operationId: checkTail
      summary: Get the next sequence number and the last timestamp
      tags: [Records]
      security: [{ token: [] }, { link: [] }]
      parameters:
        - $ref: '#/components/parameters/FeedPrefix'
      responses:
        '200':
          description: Tail of the stream
          content:
            application/json:
              schema: { $ref: '#/components/schemas/TailResponse' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}/events:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
      - $ref: '#/components/parameters/StreamConfigHeader'
    get:
      operationId: readEvents
      summary: Read or follow the events that match a query
      description: |
        A page has at most 1,000 events and 1 MiB, or with a higher `limit` 10,000 events and 4 MiB. It can have fewer, or be empty,
        although `has_more` is true. Unknown parameters are refused.

        With `accept: text/event-stream`, the query is followed. An event `batch` contains a page, and its id is `<head>:<history>`, or
        with `since` `<head>:<history>:<mark>`. `ping` keeps the connection open, and `error` says why it ends. `[DONE]` follows at
        `before`, or after `wait` without a match.

        - A read with `after=-1` gets 409 `events_gone` if `oldest` is above 0, also in an incomplete feed. Backwards, only the page that
          reaches the start fails. Its pages have -1 where `head` or `next` would be `null`.
        - An `after` beyond the end of the stream gets 409 `beyond_end`. The exception is a read that has a `limit`, and none of
          `history`, `since` and `wait`: it gets an empty page.
        - The ranges in `erased` can include events of other queries, even for a token that is limited to a query. Each server-sent event
          has the ranges since the one before it.
        - A stream that the first append would create counts as empty. One that is being restored gets 503.
        - With `max_age_ms`, a read that uses the index still asks the store every ten seconds, to notice trims.
        - Behind a gateway with small responses, such as a load balancer, reads return only states of up to about 380 KiB.
        - Bytes of a type, tag or id that are not UTF-8 appear as U+FFFD.
        - A `trim` or `fence` record takes up a position, but is not an event.
        - An encrypted stream hides the types and tags of its records, so it gets 422.
        - In a feed, `type` is the type that the writer has set. The feed's own type is `leat-type` in `metadata`.
        - If a token covers only some streams, each item of its query for a feed should name one of them in `stream`. Otherwise the feed
          is scanned.
      tags: [Events]
      security: [{ token: [] }, { link: [] }]
      parameters: &event_read_parameters
        - name: tag
          in: query
          description: Events must have all of these tags. Repeat the parameter for each. A tag with a comma needs `query`
          schema: { type: array, items: { type: string } }
        - name: type
          in: query
          description: Events must have one of these types. Repeat the parameter for each. A type with a comma needs `query`
          schema: { type: array, items: { type: string } }
        - name: stream
          in: query
          description: In a feed, events must come from this stream
          schema: { type: string }
        - name: query
          in: query
          description: >-
            An `EventQuery` as a string of JSON, which can have several items, instead of `tag`, `type` and `stream`. Gateways reject
            URLs longer than about 8 KiB, so send a long query to `POST …/events/query`
          schema:
            type: string
            contentSchema: { $ref: '#/components/schemas/EventQuery' }
        - name: after
          in: query
          description: >-
            Only events after this position. -1 means the whole history. Without it, the read begins at the oldest event that is left
          schema: { $ref: '#/components/schemas/PositionOrStart' }
        - name: before
          in: query
          description: Only events before this position
          schema: { $ref: '#/components/schemas/OptionalPosition' }
        - name: from_time
          in: query
          description: >-
            Only events with this timestamp or a later one, in milliseconds since 1970. It acts like `after` with the position before the
            first such event, and the higher of both counts. It gets 409 `events_gone` if the stream has lost its start, keeps no
            earlier event, and has had an event since that time; add `after` to read the events that are kept.
            It is refused wherever `until` is
          schema: { $ref: '#/components/schemas/Number' }
        - name: until
          in: query
          description: >-
            Only events whose timestamp is below this one, in milliseconds since 1970. It acts like `before` with the position of the
            first other event. It cannot be combined with `state`, `wait` or server-sent events. A time that looks like seconds or a finer
            unit gets 422. The `head` is the last position before this time. A feed refuses it, because its timestamps say when it has
            collected the events
          schema: { $ref: '#/components/schemas/Number' }
        - name: history
          in: query
          description: The `history` of an earlier page. The read gets 409 if the stream has another one
          schema: { type: string }
        - name: state
          in: query
          description: >-
            Begin after the saved state with this name and the query of this read, if there is a valid one. It cannot be combined with
            `before`, `backwards`, `wait`, server-sent events, or an `after` other than -1, so read the further pages without it.
            If the state is missing, damaged or slow to load, the page has no `state`, and begins at the first event
          schema: { type: string }
        - name: since
          in: query
          description: >-
            The `mark` of an earlier page. The page is then at least as new as that one, and has `erased`. With `wait`, a page with
            another mark is returned at once. An unknown mark gets 409. It cannot be combined with `state`
          schema: { type: string }
        - name: backwards
          in: query
          description: Newest first. `1` is true as well. For a condition, use the `head` of the first page
          schema: { type: boolean }
        - name: limit
          in: query
          description: Most events in one page, 1,000 by default. More than 10,000 count as 10,000, and for server-sent events more than 1,000 as 1,000
          schema: { type: integer, format: int64, minimum: 1 }
        - name: wait
          in: query
          description: Wait for this many seconds for a match. A single response waits for 60 s at most
          schema: { type: integer, format: int64, minimum: 0, maximum: 4294967295 }
        - name: last-event-id
          in: header
          description: For server-sent events, replaces `after`, `history` and `since`. A position alone, which may be -1, replaces only `after`
          schema: { type: string }
        - $ref: '#/components/parameters/MaxAge'
        - $ref: '#/components/parameters/FeedPrefix'
        - $ref: '#/components/parameters/FeedTypes'
      responses:
        '200':
          description: A page of events
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventPage' }
            text/event-stream:
              schema: { type: string }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409':
          description: The read cannot continue without a gap, or the basin is being deleted
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsDeclined' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    post:
      operationId: appendEvents
      summary: Append events, unless a condition fails
      description: |
        All events are stored, or none. If an event with the `id` of the first one lies in the range of the condition, or without
        a condition in the stream, the request is a repeat and gets the earlier positions. All its events must then have the stored
        ids, types, tags and data, or it gets 409. Unknown fields and parameters are refused.

        With `skip_stored`, each event needs an `id`. The events whose id the stream or this request already has are left out, and
        the others are stored atomically, in the order of the request.

        The first append gives the stream an index, and infinite retention unless somebody has chosen one. For a stream that this
        request creates, that choice is in `s2-stream-config`, or else in the basin's `default_stream_config`. A condition needs the
        permission to read, because its outcome reveals which events exist.

        - In a repeat, the order of tags does not count, nor do white space and the order of fields in JSON, but `5.0` differs from `5`.
          The `metadata` and the condition may differ, and the stored `metadata` is kept. A request with only a part of the earlier
          events is a repeat, too, because all of its events are stored.
        - The data of an erased event cannot be compared. A request that has data for one, and is a repeat in all else, gets 409
          `id_in_use` with the `reason` `erased`. After an attempt with an unknown outcome, take its `position` as `first` only if
          you have drawn the id at random for this append. Any other id can be from an earlier append, so the outcome stays unknown.
          With `skip_stored`, an erased event is compared without its data.
        - A repeat keeps the stored `due_at`. While the timer waits, the new time must lie from a minute before the stored time, to a
          minute plus the age of the stored event after it, as the same computation from a later clock does. Any other difference gets
          409 `id_in_use`. Once the timer has fired, another time only gets a `warning`.
        - With `skip_stored`, an event is compared in the same way with the oldest event that has its id. Only the events that the stream
          still keeps count, and for a token with `only_events` only those of that query. The limits of size include the skipped events.
        - For `tolerate`, an event counts once for each item that it matches, and the placeholder of a lost event for every item. The
          412 names the first event that is one too many. A tolerance also suits amounts with a known maximum: if a withdrawal leaves
          a balance of 900, and no withdrawal exceeds 200, it can tolerate 4 others.
        - The names in `metadata` must not be `type`, `tag` or `id`, or begin with `leat-`.
        - This request cannot send timestamps, so it cannot append to a stream whose timestamping mode is `client-require`.

        A token with only `append` can learn by a repeat whether an id exists. It can then test guesses of that event, and of those that
        follow it with the same timestamp. Use random ids if that matters, or a stream for each writer that must not learn about the
        others.
      tags: [Events]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/EventAppend' }
            example:
              events:
                - { type: subscribed, tags: ['course:c1', 'student:s7'], data: { seat: 3 } }
              condition:
                fail_if_events_match: [{ tags: ['course:c1'] }]
      responses:
        '200':
          description: The events are stored, by this request or an earlier one
          headers:
            leat-history:
              description: The history to which the positions belong. It may be missing if that has just changed
              schema: { type: string }
            leat-repeat:
              description: Is `true` if earlier requests have stored all of them
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsAppended' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409':
          description: The condition cannot be checked, the id is in use, or the basin or stream is being changed
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsDeclined' }
        '412':
          description: An event matches the condition. Nothing was stored
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsDeclined' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}/events/query:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    post:
      operationId: queryEvents
      summary: Read or follow events, with a query that may be too long for a URL
      description: |
        The `query` in the body replaces the parameters `query`, `tag`, `type` and `stream`. All else is as in `GET …/events`.

        With `reads` in its place, the answer has the first page of each read. Their fields mean what the parameters mean. The URL
        then takes only `basin`, `link`, `max_age_ms` and the filter of a feed.
      tags: [Events]
      security: [{ token: [] }, { link: [] }]
      parameters: *event_read_parameters
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              description: It has either `query` or `reads`
              properties:
                query: { $ref: '#/components/schemas/EventQuery' }
                reads:
                  type: [array, 'null']
                  minItems: 1
                  maxItems: 8
                  items:
                    type: object
                    required: [query]
                    additionalProperties: false
                    properties:
                      query: { $ref: '#/components/schemas/EventQuery' }
                      after: { type: [integer, 'null'], format: int64, minimum: -1 }
                      before: { type: [integer, 'null'], format: int64, minimum: 0 }
                      limit: { type: [integer, 'null'], format: int64, minimum: 1, description: 'A page has at most 1,000 events' }
                      history: { type: [string, 'null'] }
                      state: { type: [string, 'null'] }
                      since: { type: [string, 'null'] }
            example: { query: [{ tags: ['course:c1'] }] }
      responses:
        '200':
          description: A page of events, or one for each of the `reads`
          content:
            application/json:
              schema: { $ref: '#/components/schemas/QueriedEvents' }
            text/event-stream:
              schema: { type: string }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409':
          description: The read cannot continue without a gap, or the basin is being deleted
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsDeclined' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}/state:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    put:
      operationId: saveState
      summary: Save the result of a fold, so that later reads can begin after it
      description: |
        It replaces the state with this name and query. It needs the permissions to read and to append, because a wrong state misleads
        other readers as a wrong event would.

        Any change of the `edition` other than by an erasure drops all states, so they rarely help on a stream whose events keep
        expiring. A request with an earlier `edition` gets 409 `other_edition`, and the caller can continue without saving.

        A caller that sees only a part of a feed neither gets nor saves its states.

        A state outlives an erasure that touches no event of its query up to its position. Leat remembers only a limited number of
        erased positions exactly, so a state can also end if hundreds of scattered events are erased between two of its reads. Sweeps
        remove the states that have ended, and those that nobody has saved for 180 days. On a quiet stream, that can take up to two years. The cleanup of an erasure changes the `edition`,
        too, and a change of the retention can.
      tags: [Events]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name, query, position, edition, data]
              additionalProperties: false
              properties:
                name: { type: string, minLength: 1, maxLength: 512, description: Stands for the fold and its version }
                query: { $ref: '#/components/schemas/EventQuery' }
                position: { $ref: '#/components/schemas/Number', description: The `head` of the last page that was folded }
                edition: { type: string, description: 'The `edition` of the first page that was folded, so that an erasure between two pages gets 409' }
                data: { description: Any JSON value of up to 1 MiB }
            example: { name: seats-1, query: [{ tags: ['course:c1'] }], position: 0, edition: 5e0c7a41b3d2f968, data: { taken: 1 } }
      responses:
        '204': { description: The state is saved }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409':
          description: The stream has another edition. Nothing was saved
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsDeclined' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: dropStates
      summary: Drop all saved states of a stream
      description: The `edition` changes, so that running clients drop their states, too. Earlier marks stay known. It needs the permission `reconfigure-stream`.
      tags: [Events]
      responses:
        '204': { description: No state from before this request is valid any more }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/streams/{stream}/erase:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    post:
      operationId: eraseRecords
      summary: Erase the content of records, and of their copies
      description: |
        An access token needs `erase` in its scope.

        An erased event has `"erased":true`, and its record the header `leat-erased: true`. A record with almost 1 MiB of tags is erased
        without that header. An erased record of an encrypted stream becomes a `trim` to 0, because the server has no key to write
        anything else.

        A `query` also covers the copies of trimmed records, and of earlier streams of this name, even while the stream is deleted. A
        restored store has no trace of deleted streams, and responds with 404 although its feed may have copies.

        Encrypted records, the placeholders of a repair and the events `lost` of a feed can be selected only by `positions`; send the
        `history` with them. The `trim` and `fence` records of the S2 API cannot be erased.

        Records that are erased already are not counted, so the retry of a finished erasure reports 0.

        If the bucket has versioning, the records are erased, but the response is 500 with the code `storage`, because old versions of
        the objects keep their content. Suspend versioning, and run `leat setup`.

        The last bytes leave the store with the sweeps 26 to 29 hours later, except in these cases:

        - A damaged stream or journal keeps them until its repair. If the erasure fails for that reason, they stay readable.
        - A process that was frozen for over a day can upload old bytes, which leave with the next search for unused objects.
        - If a repair has set aside chunks of an earlier stream with the same name, delete them from `meta/damaged/` yourself.
        - If an express stream is deleted, and the record of that deletion is lost before the next sweep, delete its newest records
          from the express store yourself.

        Copies that were erased with `copies_only` return if a restore, a repair or the setting `history` builds a new feed.

        A dry run that runs out of time has `is_complete` false, and its numbers are lower bounds.
      tags: [Events]
      requestBody: &erase_request
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/Erase' }
            example: { query: [{ tags: ['customer:7'] }] }
      responses: &erase_responses
        '200': { $ref: '#/components/responses/Erased' }
        '202':
          description: The erasure is not complete yet. A repeated request continues, and so do sweeps
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Erased' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409':
          description: The stream has another `history`
          content:
            application/json:
              schema: { $ref: '#/components/schemas/EventsDeclined' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/buckets/{bucket}/streams/{stream}/erase:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/StreamInPath'
    post:
      operationId: eraseCopiesInBucket
      summary: Erase copies in the feed of a bucket, by position or by `stream`
      tags: [Events]
      requestBody: *erase_request
      responses: *erase_responses

  /v1/streams/{stream}/index:
    parameters:
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Basin'
      - $ref: '#/components/parameters/BasinInQuery'
    put:
      operationId: indexEvents
      summary: Give a stream or feed an index for queries
      description: |
        Needs `reconfigure-stream`. A `reference` in a feed keeps the type and tags of its record, unless that is encrypted. Queries by
        type or tag miss the references without them, and `last_bare_reference` is the last such position.
      tags: [Events]
      responses:
        '200':
          description: The index is complete
          content:
            application/json:
              schema: { $ref: '#/components/schemas/IndexStatus' }
        '202':
          description: The index is not complete yet. A repeated request continues, and so do sweeps
          content:
            application/json:
              schema: { $ref: '#/components/schemas/IndexStatus' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/basins/{basin}/subscriptions:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
    get:
      operationId: listBasinSubscriptions
      summary: List the subscriptions of a basin
      tags: [Subscriptions]
      parameters:
        - $ref: '#/components/parameters/StartAfter'
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: At most 100, by name, without their `streams`
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscriptions' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/basins/{basin}/subscriptions/{name}:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
      - $ref: '#/components/parameters/SubscriptionName'
    put:
      operationId: createBasinSubscription
      summary: Send the events of the feed or of one stream to a URL or a queue
      description: |
        Needs `reconfigure-basin`, and `read` on all streams. Repeating the request with other settings fails with 409. To change
        `prefix`, `types` or `format`, delete the subscription and create it again with its `position` and `history`.

        **Batches.** The body of each webhook request or queue message has the schema `EventBatch`, or `RecordBatch` for records.

        **Records.** Without `"format":"events"`, the receiver gets records, as a feed has them. An encrypted stream has only this
        format.

        ```text
        {"position":0,"type":"record","stream":"orders","incarnation":"41d7…","seq_num":0,"next_seq_num":1,
         "timestamp":1798185600000,"headers":[["type","paid"],["tag","order:7"]],"body":"{\"cents\":3200}"}
        ```

        If a header or the body is not UTF-8, all of them are in base64, and the record has `"encoding":"base64"`. An encrypted or
        oversized record has the type `reference`. An erased one has an empty `body` and the header `leat-erased`. Expired ones appear
        as `{"position":41,"type":"expired","count":30}`.

        **Failures.** An answer with 2xx acknowledges the whole batch. Other answers have these effects:

        | Answer | Next attempt |
        |---|---|
        | 413 | Half of the batch follows at once. |
        | 3xx, 401, 402, 405, 407, 410, 429, 503 | The receiver counts as unavailable, so the batch keeps its size. |
        | with `Retry-After` | The batch keeps its size, and follows after the requested pause of up to an hour. |
        | 410, with `"pause_on_gone":true` | The subscription pauses. |
        | any other, or none | Leat halves the batch until one event fails alone. That takes at most twelve calls. |

        **A part of a batch.** The header `leat-next` of an answer has the position of the first unfinished event. Those before it count
        as done, which resets the pause between attempts. The status speaks of that event, and must not be 2xx:

        | Status | Meaning |
        |---|---|
        | 413, after progress and without `Retry-After` | Your time is running out. Nothing has failed, and the rest follows at once. |
        | 503 | You are unavailable, as above. |
        | 500 | The event has failed, and comes again alone. |
        | 504 | The event takes too long, and comes again alone. That counts towards parking only if it was the first of its call. |

        A value that is no position in the batch acknowledges nothing. The header `leat-attempt` of a call numbers the attempts at its
        first event, except those lost in a crash.

        **Parking.** The answer 422 with the header `leat-refused: <position>` parks that event at once. With any other
        status, that header makes the answer a failure. Attempts do not count towards
        `park_after` while the receiver is unavailable. No answer, or the status 403, 404, 408, 502, 504 or 520 to 530, can mean an
        outage or a bad event. Leat then sends a batch without events, and counts the attempt only if that succeeds. Every second retry
        of a lone event sends that batch first, in case the event crashes the receiver. An `expired` event
        is parked without a copy. A resend is retried while the receiver is unavailable. After any other failure, the event stays parked,
        and the log says so. Without `park_after`, no batch without events is sent, so an unclear failure leaves the event parked.
        With `park_after`, it does so after 64 failures in a row, which take about an hour.
        The required attempts double with each parked event until an event succeeds, so that a broken receiver does not get all events parked.
        The stream `$leat-parked` is outside the feed. An erasure removes the receiver's text from each `reason`, but the status code
        stays unless the parked event itself is erased.

        **Queries and delays.** A `query` for types or tags matches neither encrypted records nor changes such as `deleted`, so a new
        one is refused for the feed of a basin with a `stream_cipher`. A delay counts
        from the arrival of an event, whatever its timestamp, so for imported events from the import.

        **Handlers in Rust.** The URL `leat:handler` needs the format `events`. Its status shows failures with the status
        codes of a webhook.

        **Timers.** With `"when":"due"`, these rules apply:

        - The stream or feed needs infinite retention. While a finite one hides a waiting timer, the subscription fails.
        - A trim removes waiting timers, which `last_error` reports.
        - In a feed, only `query` selects timers, and `prefix` and `types` are refused. The timers of a deleted stream still come, and
          the order holds only among those that the feed has collected.
        - Batches have `"when":"due"` and the format `events`. Their positions do not rise, and `leat-next` counts in the order of the
          batch.
        - A new subscription or query also gets the timers that already wait. `position` 0 adds the past ones.
        - An erased timer keeps its time, and comes with `"erased":true`.
        - After more than 256 waiting times, or in a long history, the status may show `next_search_at` instead of `next_due_at`. Later
          timers still come.
        - To keep the order of due times, a timer waits for a backlog of events that were appended before its time.

        A subscription without `when` stops at a timer whose type its `query` names, and is `failed` until that timer is due. It gets other
        timers on arrival, with `warnings`. A `PATCH` or a repeated `PUT` with `"when":"arrival"` ends both.

        **Queues.** Leat hashes a message group that SQS would refuse.
      tags: [Subscriptions]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/SubscriptionSettings' }
      responses:
        '201':
          description: Created
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '200':
          description: It exists with these settings
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    get:
      operationId: getBasinSubscription
      summary: Show position, lag and last error
      tags: [Subscriptions]
      responses:
        '200':
          description: The subscription
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    patch:
      operationId: changeBasinSubscription
      summary: Change a subscription, or skip, park or resend events
      description: |
        Every request, even `{}`, makes a waiting retry happen at once. After a new `query` or `position`, a `skip` or a `park`, Leat
        waits for a running call, but ignores its answer.

        Events that the former `query` has passed over are not sent. A paused subscription passes over none. The new `query`
        also selects the delayed events that are not due yet.

        If the subscription follows a feed, the `timestamp` of a resent event is that of the original record, and not the time at which
        it entered the feed.

        Set `clock` back if timers were sent early, or if the events of their reactions were lost.

        A subscription needs a new `position` in these cases:

        - A repair has begun another history.
        - It finds itself beyond the end, because the newest events were lost. Setting its `position` then begins another history for
          all readers.
        - It was failing for another history at the time of a backup, and was restored. Set its `position` before you resume it. A
          restore brings back a subscription only with the stream or feed that it followed.
      tags: [Subscriptions]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/SubscriptionChange' }
      responses:
        '200':
          description: The subscription
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteBasinSubscription
      summary: Delete a subscription
      tags: [Subscriptions]
      responses:
        '204':
          description: It does not exist any more
        '400': { $ref: '#/components/responses/Malformed' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/basins/{basin}/subscriptions/{name}/parked:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
      - $ref: '#/components/parameters/SubscriptionName'
    get:
      operationId: listParkedEvents
      summary: List the parked events of a subscription
      tags: [Subscriptions]
      parameters:
        - { name: start_after, in: query, description: Position after which the page begins, schema: { type: integer, format: int64, minimum: 0 } }
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: At most 100 events and 1 MiB of records, by position
          content:
            application/json:
              schema: { $ref: '#/components/schemas/ParkedEvents' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/basins/{basin}/subscriptions/{name}/timers:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
      - $ref: '#/components/parameters/SubscriptionName'
    get:
      operationId: listWaitingTimers
      summary: List the timers that a subscription has yet to deliver
      description: |
        The work for a page is bounded, so a page can be empty and still have a `cursor`. A subscription without `"when":"due"` gets 422,
        as does a cursor from before a change of its `query`. A cursor from another history of the stream gets 409 `other_history`.

        In a long stream, pages are empty while the server loads the index or reads a backlog, in a gap between timers, and after the last
        one. They are smaller behind a gateway that buffers responses. The pages are no snapshot: a timer that waits throughout appears
        once, but one that is appended meanwhile may be missing.

        The list includes overdue, failing and erased timers, and those that were appended during a pause. It lacks parked, trimmed and
        lost timers, which the status reports, those that a blocked feed cannot collect, and events without a due time.
      tags: [Subscriptions]
      parameters:
        - { name: cursor, in: query, description: The `cursor` of the previous page, schema: { type: string } }
        - { name: limit, in: query, description: Largest number of timers (100 by default). 0 and numbers above 100 stand for 100, schema: { type: integer, format: int64, minimum: 0 } }
      responses:
        '200':
          description: At most 100 timers and 1 MiB of records, by due time and then by position
          content:
            application/json:
              schema:
                type: object
                required: [timers, has_more, cursor]
                properties:
                  timers: { type: array, items: { type: object, description: The event as the receiver gets it } }
                  has_more: { type: boolean, description: Whether more timers may follow }
                  cursor: { type: [string, 'null'], description: 'Continues the list on any server or function. It is safe in a URL, and `null` at the end' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/subscriptions/failing:
    get:
      operationId: listFailingSubscriptions
      summary: Name the subscriptions of all basins and buckets whose status is `failed`
      tags: [Subscriptions]
      responses:
        '200':
          description: Those that the token may show
          content:
            application/json:
              schema:
                type: object
                required: [subscriptions, is_complete]
                properties:
                  subscriptions:
                    type: array
                    items: { type: object, required: [name], properties: { basin: { type: string }, bucket: { type: string }, name: { type: string } } }
                  is_complete: { type: boolean, description: 'False if only the first 1,000 subscriptions were checked' }
        default: { $ref: '#/components/responses/Error' }

  /v1/buckets/{bucket}/subscriptions:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
    get:
      operationId: listBucketSubscriptions
      summary: List the subscriptions of a bucket
      tags: [Subscriptions]
      parameters:
        - $ref: '#/components/parameters/StartAfter'
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: At most 100, by name, without their `streams`
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscriptions' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/buckets/{bucket}/subscriptions/{name}:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/SubscriptionName'
    get:
      operationId: getBucketSubscription
      summary: Show position, lag and last error
      tags: [Subscriptions]
      responses:
        '200':
          description: The subscription
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    patch:
      operationId: changeBucketSubscription
      summary: Pause, resume or move a subscription
      tags: [Subscriptions]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/SubscriptionChange' }
      responses:
        '200':
          description: The subscription
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteBucketSubscription
      summary: Delete a subscription
      tags: [Subscriptions]
      responses:
        '204':
          description: It does not exist any more
        '400': { $ref: '#/components/responses/Malformed' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/stream/__ds/jwks.json:
    get:
      operationId: getWebhookKeys
      summary: Get the public keys of the header `webhook-signature`
      tags: [Subscriptions]
      security: []
      responses:
        '200':
          description: Ed25519 keys
          content:
            application/jwk-set+json:
              schema: { $ref: '#/components/schemas/WebhookKeys' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
    put:
      operationId: createDurableSubscription
      summary: Wake a receiver or worker when streams have new messages
      description: |
        All streams of a pattern must lie in one bucket. Patterns skip feeds and the wake streams of existing subscriptions.
        The request creates a missing bucket and feed. For a feed with other settings, enable it first. Each sweep repeats an unclaimed wake.
        A subscription tracks up to 1,000 streams, of which 500 can be named, and any others wait. The token needs `append` on the
        `wake_stream`. `/v1/buckets/{bucket}/subscriptions` lists, pauses and moves subscriptions.
      tags: [Subscriptions]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/NewDurableSubscription' }
      responses:
        '201':
          description: Created
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '200':
          description: It exists with these settings
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        '409': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }
    get:
      operationId: getDurableSubscription
      summary: Show a subscription
      tags: [Subscriptions]
      responses:
        '200':
          description: The subscription
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Subscription' }
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }
    delete:
      operationId: deleteDurableSubscription
      summary: Delete a subscription
      tags: [Subscriptions]
      responses:
        '204':
          description: It does not exist any more
        '400': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}/streams:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
    post:
      operationId: addSubscriptionStreams
      summary: Add streams at their tails
      tags: [Subscriptions]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/SubscriptionPaths' }
      responses:
        '204':
          description: Added
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}/streams/{path}:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
      - $ref: '#/components/parameters/SubscribedPath'
    delete:
      operationId: removeSubscriptionStream
      summary: Remove a named stream
      tags: [Subscriptions]
      responses:
        '204':
          description: It is not named any more
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}/claim:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
    post:
      operationId: claimWake
      summary: Take the lease
      tags: [Subscriptions]
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/Claim' }
      responses:
        '200':
          description: The wake
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Wake' }
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        '409': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}/callback:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
    post:
      operationId: callbackWake
      summary: Acknowledge offsets after a webhook
      tags: [Subscriptions]
      description: The bearer token is that of the wake.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/WakeReport' }
      responses:
        '200':
          description: Stored
          content:
            application/json:
              schema: { $ref: '#/components/schemas/WakeAcknowledged' }
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        '409': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}/ack:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
    post:
      operationId: ackWake
      summary: Acknowledge offsets after a claim
      tags: [Subscriptions]
      description: The bearer token is that of the wake.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/WakeReport' }
      responses:
        '200':
          description: Stored
          content:
            application/json:
              schema: { $ref: '#/components/schemas/WakeAcknowledged' }
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        '409': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/stream/__ds/subscriptions/{id}/release:
    parameters:
      - $ref: '#/components/parameters/SubscriptionId'
    post:
      operationId: releaseWake
      summary: End a wake
      tags: [Subscriptions]
      description: The bearer token is that of the wake.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/WakeReport' }
      responses:
        '204':
          description: Ended
        '400': { $ref: '#/components/responses/SubscriptionError' }
        '404': { $ref: '#/components/responses/SubscriptionError' }
        '409': { $ref: '#/components/responses/SubscriptionError' }
        default: { $ref: '#/components/responses/SubscriptionError' }

  /v1/access-tokens:
    get:
      operationId: listAccessTokens
      summary: List access tokens, without their secrets
      tags: [Access]
      parameters:
        - $ref: '#/components/parameters/Prefix'
        - $ref: '#/components/parameters/StartAfter'
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: One page, in the order of the ids
          content:
            application/json:
              schema:
                type: object
                required: [access_tokens, has_more]
                properties:
                  access_tokens:
                    type: array
                    maxItems: 1000
                    items: { $ref: '#/components/schemas/AccessTokenInfo' }
                  has_more: { $ref: '#/components/schemas/HasMore' }
        '400': { $ref: '#/components/responses/Malformed' }
        default: { $ref: '#/components/responses/Error' }
    post:
      operationId: issueAccessToken
      summary: Issue an access token
      description: |
        The response contains the token. It is shown only once. Without `expires_at`, it expires when its issuer does.

        The id of an expired token is free again. If it gets 409 `transaction_conflict`, retry for up to five minutes.

        A token needs `erase` to append what looks lost or erased, such as a record with the header `leat-lost` or `leat-erased`.

        These rules apply to a token with `only_events`:

        - Each event that it appends must match. Each item of a query must keep to the permitted tags and types.
        - An item of a condition may instead have only the tag of a command, such as `command:c-17`. It matches the permitted events with that tag.
        - It shares saved states only with tokens that have the same `only_events`, in the same order. A link with a query gets none.
        - It can erase only by `query`, and cannot send `s2-stream-config`.
        - Its ids of events and commands are its own. For a token without a limit, the ids of all tenants count as in use.
      tags: [Access]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [id, scope]
              properties:
                id: { $ref: '#/components/schemas/AccessTokenId' }
                expires_at:
                  type: [string, 'null']
                  format: date-time
                  description: Without it, the token expires with the one that issues it, or never
                auto_prefix_streams:
                  type: [boolean, 'null']
                  description: Adds the prefix of `scope.streams` to stream names in requests, and removes it in responses
                scope: { $ref: '#/components/schemas/Scope' }
            example:
              id: web
              expires_at: '2030-01-01T00:00:00Z'
              scope:
                basins: { exact: orders-eu }
                streams: { prefix: order- }
                op_groups: { stream: { read: true } }
      responses:
        '201':
          description: The token
          content:
            application/json:
              schema:
                type: object
                required: [access_token]
                properties:
                  access_token: { type: string }
                  warning: { type: string, description: 'Present if the scope has `read_events` beside a right to write, which that does not limit' }
        '400': { $ref: '#/components/responses/Malformed' }
        '409': { $ref: '#/components/responses/Conflict' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/access-tokens/{id}:
    parameters:
      - name: id
        in: path
        required: true
        schema: { $ref: '#/components/schemas/AccessTokenId' }
    delete:
      operationId: revokeAccessToken
      summary: Revoke an access token
      tags: [Access]
      responses:
        '204':
          description: The token is revoked
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/Error' }

  /v1/links:
    post:
      operationId: createLink
      summary: Sign a link
      description: |
        A link permits to read one stream, or all streams with a prefix, until it expires. Add it to the query of a read as
        `link`. It is for clients that cannot send headers, such as `EventSource`. With `query`, it reads only the matching events.
        A link has at most 6,000 bytes.

        A client can also sign a link itself, as docs/streams/access-tokens.md shows. Its claim `exp` is in seconds since 1970, but Leat also
        recognises smaller units. Leat honours `nbf`, with a minute of tolerance, and ignores `aud`, `iat`, `iss`, `jti`, `sub` and `typ`.
        It refuses any unknown claim, because that may be meant as a limit.
      tags: [Access]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [basin]
              additionalProperties: false
              properties:
                basin:
                  type: string
                  description: Basin, or bucket of Durable Streams
                stream:
                  type: [string, 'null']
                  description: Name of the stream. Send either `stream` or `prefix`
                prefix:
                  type: [string, 'null']
                  description: Begin of the names of the streams
                query: { $ref: '#/components/schemas/PermittedEvents' }
                expires_in:
                  type: [integer, 'null']
                  minimum: 1
                  maximum: 2592000
                  description: Lifetime in seconds, an hour by default. The link ends earlier if its token does, and `expires_at` says so
            example:
              basin: orders-eu
              stream: order-42
      responses:
        '201':
          description: The link
          content:
            application/json:
              schema:
                type: object
                required: [link, expires_at]
                properties:
                  link: { type: string }
                  expires_at: { type: string, format: date-time }
        '400': { $ref: '#/components/responses/Malformed' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/locations:
    get:
      operationId: listLocations
      summary: List locations
      tags: [Locations]
      responses:
        '200':
          description: The only location
          content:
            application/json:
              schema:
                type: array
                items: { $ref: '#/components/schemas/LocationInfo' }
        default: { $ref: '#/components/responses/Error' }

  /v1/locations/default:
    get:
      operationId: getDefaultLocation
      summary: Get the default location
      tags: [Locations]
      responses:
        '200': { $ref: '#/components/responses/Location' }
        default: { $ref: '#/components/responses/Error' }
    put:
      operationId: setDefaultLocation
      summary: Set the default location
      description: Only the name of the one location is accepted.
      tags: [Locations]
      requestBody:
        required: true
        content:
          application/json:
            schema: { type: string }
            example: local
      responses:
        '200': { $ref: '#/components/responses/Location' }
        '400': { $ref: '#/components/responses/Malformed' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/metrics:
    get:
      operationId: accountMetrics
      summary: Get the usage of all basins and buckets
      description: |
        Each point has the start of an interval and the sum over that whole interval. Empty intervals are left out. Basins and buckets
        of the same name are added up.

        Only successful requests count. An append is one batch, and a read is one request, however long it lasts.
      tags: [Usage]
      parameters:
        - name: set
          in: query
          required: true
          schema: { type: string, enum: [active-basins, account-ops, estimated-billable-usage] }
        - $ref: '#/components/parameters/Start'
        - $ref: '#/components/parameters/End'
        - $ref: '#/components/parameters/Interval'
      responses: &metrics_responses
        '200':
          description: >-
            Series of values. Those of `estimated-billable-usage` are `requests.write`, `requests.read`, `transfer.write`,
            `transfer.read`, the same with the prefix `express.`, `storage` and `total`
          content:
            application/json:
              schema:
                type: object
                required: [values]
                properties:
                  values:
                    type: array
                    items: { $ref: '#/components/schemas/Metric' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /v1/metrics/{basin}:
    parameters:
      - $ref: '#/components/parameters/ContainerInPath'
    get:
      operationId: basinMetrics
      summary: Get the usage of a basin or bucket
      description: |
        Each point has the start of an interval and the sum over that whole interval. Empty intervals are left out. Basins and buckets
        of the same name are added up.

        Only successful requests count. An append is one batch, and a read is one request, however long it lasts.
      tags: [Usage]
      parameters:
        - name: set
          in: query
          required: true
          schema:
            type: string
            enum:
              - storage
              - append-ops
              - read-ops
              - append-throughput
              - read-throughput
              - basin-ops
              - estimated-billable-usage
        - $ref: '#/components/parameters/Start'
        - $ref: '#/components/parameters/End'
        - $ref: '#/components/parameters/Interval'
      responses: *metrics_responses

  /v1/metrics/{basin}/{stream}:
    parameters:
      - $ref: '#/components/parameters/ContainerInPath'
      - $ref: '#/components/parameters/StreamInPath'
    get:
      operationId: streamMetrics
      summary: Get the stored bytes of a stream
      tags: [Usage]
      parameters:
        - name: set
          in: query
          required: true
          schema: { type: string, enum: [storage] }
        - $ref: '#/components/parameters/Start'
        - $ref: '#/components/parameters/End'
        - $ref: '#/components/parameters/Interval'
      responses: *metrics_responses

  /v1/basins/{basin}/streams/{stream}:
    parameters:
      - $ref: '#/components/parameters/BasinInPath'
      - $ref: '#/components/parameters/StreamInPath'
    get:
      operationId: getStreamDetails
      summary: Describe a stream
      tags: [Details]
      responses: &details_responses
        '200':
          description: Details of the stream
          content:
            application/json:
              schema: { $ref: '#/components/schemas/StreamDetails' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /v1/buckets:
    get:
      operationId: listBuckets
      summary: List buckets of Durable Streams
      tags: [Buckets]
      parameters:
        - $ref: '#/components/parameters/Prefix'
        - $ref: '#/components/parameters/StartAfter'
        - $ref: '#/components/parameters/Limit'
      responses:
        '200':
          description: One page, in the order of the names
          content:
            application/json:
              schema:
                type: object
                required: [buckets, has_more]
                properties:
                  buckets:
                    type: array
                    maxItems: 1000
                    items:
                      type: object
                      required: [name, created_at]
                      properties:
                        name: { $ref: '#/components/schemas/BucketName' }
                        created_at: { type: string, format: date-time }
                  has_more: { $ref: '#/components/schemas/HasMore' }
        '400': { $ref: '#/components/responses/Malformed' }
        default: { $ref: '#/components/responses/Error' }

  /v1/buckets/{bucket}/protection:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
    get:
      operationId: getBucketProtection
      summary: Find out whether a bucket is protected
      tags: [Buckets]
      responses: *protection_responses
    put:
      operationId: setBucketProtection
      summary: Protect a bucket, or lift its protection
      description: Needs the operation `reconfigure-basin`. Lifting it, or allowing erasures, also needs `delete-basin`.
      tags: [Buckets]
      requestBody:
        required: true
        content: *protection
      responses: *protection_responses

  /v1/buckets/{bucket}/feed:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
    get:
      operationId: getBucketFeed
      summary: Show the feed of a bucket
      description: Needs the operation `get-basin-config`. The events are read like a stream, by the name of the feed.
      tags: [Feeds]
      responses: *feed_responses
    put:
      operationId: enableBucketFeed
      summary: Enable the feed of a bucket, or change its retention
      description: >-
        Needs `reconfigure-basin` and all streams. After 503, the same request continues the work. By default, a new feed
        keeps its events for ever. One that a subscription has created keeps them for 7 days.
      tags: [Feeds]
      requestBody: *feed_settings
      responses: *feed_responses
    delete:
      operationId: removeBucketFeed
      summary: Remove the feed of a bucket with its events
      description: Needs `reconfigure-basin` and all streams. After 503, the same request continues the work.
      tags: [Feeds]
      responses: *feed_removal

  /v1/buckets/{bucket}/streams/{stream}:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/StreamInPath'
    get:
      operationId: getDurableStreamDetails
      summary: Describe a Durable Stream
      tags: [Details]
      responses: *details_responses

  /v1/buckets/{bucket}/streams/{stream}/records:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/StreamInPath'
      - $ref: '#/components/parameters/Format'
    get:
      operationId: readDurableStreamRecords
      summary: Read the messages of a Durable Stream as records
      tags: [Details]
      security: [{ token: [] }, { link: [] }]
      parameters: *read_parameters
      responses:
        '200':
          description: Records
          content:
            application/json:
              schema: { $ref: '#/components/schemas/ReadBatch' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '416': { $ref: '#/components/responses/BeyondTail' }
        '422': { $ref: '#/components/responses/Invalid' }
        default: { $ref: '#/components/responses/Error' }

  /ds/{bucket}:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
    put:
      operationId: createBucket
      summary: Create a bucket
      tags: [Buckets]
      responses:
        '201': { $ref: '#/components/responses/Bucket' }
        '400': { $ref: '#/components/responses/Malformed' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }
    get:
      operationId: getBucket
      summary: Get the number of streams in a bucket
      tags: [Buckets]
      responses:
        '200': { $ref: '#/components/responses/Bucket' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteBucket
      summary: Delete an empty bucket
      tags: [Buckets]
      responses:
        '204':
          description: The bucket is deleted
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/Conflict' }
        default: { $ref: '#/components/responses/Error' }

  /ds/{bucket}/streams:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
    get:
      operationId: listDurableStreams
      summary: List the streams of a bucket
      tags: [Buckets]
      parameters:
        - $ref: '#/components/parameters/Prefix'
        - name: after
          in: query
          description: Start after this name, which is `next_cursor` of the page before
          schema: { type: string, maxLength: 512 }
        - name: limit
          in: query
          description: Largest number of streams, 1,000 by default
          schema: { type: integer, minimum: 1, maximum: 1000 }
      responses:
        '200':
          description: One page, in the order of the names
          content:
            application/json:
              schema:
                type: object
                required: [bucket_id, prefix, stream_count, streams, next_cursor, has_more]
                properties:
                  bucket_id: { $ref: '#/components/schemas/BucketName' }
                  prefix: { type: string }
                  stream_count: { type: integer, format: int64, description: Number of streams on this page }
                  streams:
                    type: array
                    maxItems: 1000
                    items: { $ref: '#/components/schemas/DurableStreamInfo' }
                  damaged_streams:
                    type: array
                    description: Streams of this page that are not in `streams`, because their stored data is damaged
                    items: { type: string }
                  next_cursor: { type: [string, 'null'] }
                  has_more: { $ref: '#/components/schemas/HasMore' }
        '400': { $ref: '#/components/responses/Malformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/Error' }

  /ds/{bucket}/{stream}:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/DurableStreamInPath'
    put:
      operationId: createDurableStream
      summary: Create a stream
      description: |
        Creates a stream with this content, or confirms that it exists with the same properties. The body has the content type
        of the stream. For `application/json`, an array contains several messages.
      tags: [Durable Streams]
      parameters: &create_parameters
        - $ref: '#/components/parameters/Ttl'
        - $ref: '#/components/parameters/ExpiresAt'
        - $ref: '#/components/parameters/Closed'
        - $ref: '#/components/parameters/ProducerId'
        - $ref: '#/components/parameters/ProducerEpoch'
        - $ref: '#/components/parameters/ProducerSeq'
        - $ref: '#/components/parameters/WriterSeq'
        - $ref: '#/components/parameters/IfMatch'
        - $ref: '#/components/parameters/IfNoneMatch'
        - $ref: '#/components/parameters/ForkedFrom'
        - $ref: '#/components/parameters/ForkOffset'
        - $ref: '#/components/parameters/ForkSubOffset'
      requestBody: &messages
        description: Messages of up to 4 MiB together
        content:
          application/json:
            schema: { $ref: '#/components/schemas/Content' }
          '*/*':
            schema: { $ref: '#/components/schemas/Content' }
      responses: &create_responses
        '200':
          description: The stream exists with the same properties
          headers: &created_headers
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-closed: { $ref: '#/components/headers/Closed' }
            stream-ttl: { $ref: '#/components/headers/Ttl' }
            stream-expires-at: { $ref: '#/components/headers/ExpiresAt' }
            producer-epoch: { $ref: '#/components/headers/ProducerEpoch' }
            producer-seq: { $ref: '#/components/headers/ProducerSeq' }
            etag: { $ref: '#/components/headers/ETag' }
            leat-incarnation: { $ref: '#/components/headers/Incarnation' }
            location: { $ref: '#/components/headers/Location' }
        '201':
          description: The stream is created
          headers: *created_headers
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '403': { $ref: '#/components/responses/StaleEpoch' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/DurableConflict' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        '413': { $ref: '#/components/responses/TooLarge' }
        default: { $ref: '#/components/responses/Error' }
    post:
      operationId: appendToDurableStream
      summary: Append to a stream, close it, or both
      tags: [Durable Streams]
      parameters: &append_parameters
        - $ref: '#/components/parameters/Closed'
        - $ref: '#/components/parameters/ProducerId'
        - $ref: '#/components/parameters/ProducerEpoch'
        - $ref: '#/components/parameters/ProducerSeq'
        - $ref: '#/components/parameters/WriterSeq'
        - $ref: '#/components/parameters/IfMatch'
      requestBody: *messages
      responses: &append_responses
        '200':
          description: A new append of a producer is stored
          headers: &appended_headers
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-closed: { $ref: '#/components/headers/Closed' }
            producer-epoch: { $ref: '#/components/headers/ProducerEpoch' }
            producer-seq: { $ref: '#/components/headers/ProducerSeq' }
            etag: { $ref: '#/components/headers/ETag' }
            leat-incarnation: { $ref: '#/components/headers/Incarnation' }
        '204':
          description: The append is stored, or the stream is closed. Also the answer to an append that a producer repeats
          headers: *appended_headers
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '403': { $ref: '#/components/responses/StaleEpoch' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/DurableConflict' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        '413': { $ref: '#/components/responses/TooLarge' }
        default: { $ref: '#/components/responses/Error' }
    get:
      operationId: readDurableStream
      summary: Read a stream, or follow it
      description: |
        Without `live`, a response has all stored messages up to 128 MiB, or less for a feed, on a function or over HTTP/1.0. A long-poll
        or an event has up to 1 MiB. Each has at least one message, if there is any. Continue with `stream-next-offset` until a response
        has `stream-up-to-date`. Messages of `application/json` are the elements of an array. Other messages are joined.

        A server streams a response of more than 1 MiB. It aborts the response if the remaining messages cannot be read.

        With `live=sse`, an event `data` has messages, and an event `control` after it has the next offset as
        `streamNextOffset`. The connection ends after 50 s.

        Server-sent events can only carry UTF-8 with LF as the line end. So Leat converts line ends and single-byte charsets, and sends
        binary content and other charsets, such as UTF-16, as base64. It joins a character that is split between messages, unless the
        client changes between plain reads and events at that offset.

        Caches may reuse a response that does not reach the end for 60 s, and for 300 s more while they revalidate it. If the server
        requires a token, such responses are `private` and vary by token. Responses from 1 KiB on are compressed if the client accepts
        it, except server-sent events. A streamed response is compressed only with gzip.
      tags: [Durable Streams]
      security: [{ token: [] }, { link: [] }]
      parameters: &read_durable_parameters
        - name: offset
          in: query
          description: |
            `-1` for the beginning (the default), `now` for the end, or the value of `stream-next-offset`. Required if `live` is given
          schema: { type: string }
        - name: live
          in: query
          description: Wait at the end of the stream for 20 s, or follow it with server-sent events
          schema: { type: string, enum: [long-poll, sse] }
        - name: cursor
          in: query
          description: Value of `stream-cursor` of the last response
          schema: { type: string }
        - name: max-bytes
          in: query
          description: Largest size of the messages in a response, unless a single one is larger. By default, as large as possible, but at most about 100,000 JSON messages
          schema: { type: integer, format: int64, minimum: 0 }
        - $ref: '#/components/parameters/IfNoneMatch'
        - $ref: '#/components/parameters/Incarnation'
        - $ref: '#/components/parameters/LastEventId'
        - $ref: '#/components/parameters/FeedPrefix'
        - $ref: '#/components/parameters/FeedTypes'
      responses: &read_durable_responses
        '200':
          description: Messages
          headers: &messages_headers
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-up-to-date: { $ref: '#/components/headers/UpToDate' }
            stream-closed: { $ref: '#/components/headers/Closed' }
            stream-cursor: { $ref: '#/components/headers/Cursor' }
            stream-sse-data-encoding:
              description: '`base64` if the events contain binary messages'
              schema: { type: string, enum: [base64] }
            etag: { $ref: '#/components/headers/ETag' }
            leat-incarnation: { $ref: '#/components/headers/Incarnation' }
          content:
            application/octet-stream:
              schema: { type: string, format: binary }
            text/event-stream:
              schema: { type: string }
            '*/*':
              schema: { $ref: '#/components/schemas/Content' }
        '204':
          description: There was no new message, or the stream is closed
          headers: *messages_headers
        '304':
          description: The client has this response
          headers: *messages_headers
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        default: { $ref: '#/components/responses/Error' }
    head:
      operationId: describeDurableStream
      summary: Describe a stream
      tags: [Durable Streams]
      security: [{ token: [] }, { link: [] }]
      parameters: &describe_parameters
        - $ref: '#/components/parameters/IfNoneMatch'
        - $ref: '#/components/parameters/Incarnation'
        - $ref: '#/components/parameters/FeedPrefix'
      responses: &describe_responses
        '200':
          description: Properties of the stream
          headers: &properties_headers
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-snapshot-offset: { $ref: '#/components/headers/SnapshotOffset' }
            stream-closed: { $ref: '#/components/headers/Closed' }
            stream-ttl: { $ref: '#/components/headers/Ttl' }
            stream-expires-at: { $ref: '#/components/headers/ExpiresAt' }
            etag: { $ref: '#/components/headers/ETag' }
            leat-incarnation: { $ref: '#/components/headers/Incarnation' }
        '304':
          description: The stream has not changed
          headers: *properties_headers
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteDurableStream
      summary: Delete a stream
      tags: [Durable Streams]
      parameters: &delete_parameters
        - $ref: '#/components/parameters/IfMatch'
        - $ref: '#/components/parameters/Incarnation'
      responses: &delete_responses
        '204':
          description: The stream is deleted
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        default: { $ref: '#/components/responses/Error' }

  /ds/{bucket}/{stream}/snapshot:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/DurableStreamInPath'
    get:
      operationId: getLatestSnapshot
      summary: Redirect to the current snapshot
      tags: [Snapshots]
      security: [{ token: [] }, { link: [] }]
      parameters:
        - $ref: '#/components/parameters/Incarnation'
      responses:
        '307':
          description: Relative address of the snapshot, with the query of the request
          headers:
            location: { $ref: '#/components/headers/Location' }
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        default: { $ref: '#/components/responses/Error' }

  /ds/{bucket}/{stream}/snapshot/{offset}:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/DurableStreamInPath'
      - name: offset
        in: path
        required: true
        description: First message that is not part of the snapshot
        schema: { $ref: '#/components/schemas/Offset' }
    put:
      operationId: putSnapshot
      summary: Store a snapshot, and delete the messages before it
      tags: [Snapshots]
      parameters: *delete_parameters
      requestBody:
        description: A document of up to 4 MiB
        required: true
        content:
          application/json:
            schema: { $ref: '#/components/schemas/Content' }
          '*/*':
            schema: { $ref: '#/components/schemas/Content' }
      responses:
        '204':
          description: The snapshot is stored
          headers:
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-snapshot-offset: { $ref: '#/components/headers/SnapshotOffset' }
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/DurableConflict' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        '413': { $ref: '#/components/responses/TooLarge' }
        default: { $ref: '#/components/responses/Error' }
    get:
      operationId: getSnapshot
      summary: Get a snapshot
      tags: [Snapshots]
      security: [{ token: [] }, { link: [] }]
      parameters:
        - $ref: '#/components/parameters/Incarnation'
      responses:
        '200':
          description: The snapshot
          headers:
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-snapshot-offset: { $ref: '#/components/headers/SnapshotOffset' }
            stream-up-to-date: { $ref: '#/components/headers/UpToDate' }
            leat-incarnation: { $ref: '#/components/headers/Incarnation' }
          content:
            application/octet-stream:
              schema: { type: string, format: binary }
            '*/*':
              schema: { $ref: '#/components/schemas/Content' }
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteSnapshot
      summary: Never deletes a snapshot
      description: |
        The current snapshot can only be replaced by a newer one, so the answer is 409. Older ones no longer exist: 404.
      tags: [Snapshots]
      responses:
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/DurableConflict' }
        '410': { $ref: '#/components/responses/Gone' }
        default: { $ref: '#/components/responses/Error' }

  /ds/{bucket}/{stream}/bootstrap:
    parameters:
      - $ref: '#/components/parameters/BucketInPath'
      - $ref: '#/components/parameters/DurableStreamInPath'
    get:
      operationId: bootstrap
      summary: Get the current snapshot and the messages after it
      description: The first part is the snapshot, or empty. Each other part is a message. They have up to 1 MiB together.
      tags: [Snapshots]
      security: [{ token: [] }, { link: [] }]
      parameters:
        - $ref: '#/components/parameters/FeedPrefix'
        - $ref: '#/components/parameters/FeedTypes'
        - $ref: '#/components/parameters/Incarnation'
      responses:
        '200':
          description: The snapshot and messages
          headers:
            stream-next-offset: { $ref: '#/components/headers/NextOffset' }
            stream-snapshot-offset: { $ref: '#/components/headers/SnapshotOffset' }
            stream-up-to-date: { $ref: '#/components/headers/UpToDate' }
            leat-incarnation: { $ref: '#/components/headers/Incarnation' }
            stream-closed: { $ref: '#/components/headers/Closed' }
          content:
            application/octet-stream:
              schema: { type: string, format: binary }
            multipart/mixed:
              schema: { $ref: '#/components/schemas/Content' }
        '400': { $ref: '#/components/responses/DurableMalformed' }
        '404': { $ref: '#/components/responses/NotFound' }
        '410': { $ref: '#/components/responses/Gone' }
        '412': { $ref: '#/components/responses/OtherState' }
        default: { $ref: '#/components/responses/Error' }

  /v1/stream/{path}:
    description: |
      The same as `/ds/{bucket}/{stream}`, for clients without buckets. The first part of the path is the bucket if it is a valid
      name. Such a bucket is created as needed. Any other path is a stream of the bucket `_default`.

      On both paths, Leat differs from the protocol and from Tonbo's extensions in these details:

      - A producer's retry of a stored `POST` gets 204, even if the stream has since been closed.
      - On an open stream, a producer's request 0 gets 403 instead of 204 if its epoch began with other content. The official client's
        `autoClaim` then raises the epoch. The requests 1 to 3 get 400 if they are stored with other content.
      - A producer's request gets 409 if an earlier one is missing for about half a second.
      - Every 409 to a producer includes `Producer-Expected-Seq`, because some clients would otherwise retry forever.
      - A write with the header `s2-encryption-key` gets 400, because its messages would not be encrypted.
      - A `PUT` with a lower `Stream-Seq` gets 200 and stores nothing, so that a retried creation succeeds after other appends.
      - `Stream-Attrs` is not stored.
    parameters:
      - name: path
        in: path
        required: true
        description: Any path. It may contain `/`
        schema: { type: string, minLength: 1 }
    put:
      operationId: createStreamAtPath
      summary: Create a stream at any path
      tags: [Durable Streams]
      parameters: *create_parameters
      requestBody: *messages
      responses: *create_responses
    post:
      operationId: appendAtPath
      summary: Append to a stream at any path, close it, or both
      tags: [Durable Streams]
      parameters: *append_parameters
      requestBody: *messages
      responses: *append_responses
    get:
      operationId: readAtPath
      summary: Read a stream at any path, or follow it
      tags: [Durable Streams]
      security: [{ token: [] }, { link: [] }]
      parameters: *read_durable_parameters
      responses: *read_durable_responses
    head:
      operationId: describeAtPath
      summary: Describe a stream at any path
      tags: [Durable Streams]
      security: [{ token: [] }, { link: [] }]
      parameters: *describe_parameters
      responses: *describe_responses
    delete:
      operationId: deleteAtPath
      summary: Delete a stream at any path
      tags: [Durable Streams]
      parameters: *delete_parameters
      responses: *delete_responses

  /health:
    get:
      operationId: health
      summary: Whether the server accepts requests
      tags: [Server]
      security: []
      responses: &health_responses
        '200':
          description: Yes
          content:
            text/plain:
              schema: { type: string }
        '503':
          description: No
          headers:
            retry-after:
              description: Seconds to wait before the next attempt
              schema: { type: integer, format: int64 }
          content:
            text/plain:
              schema: { type: string }
        default: { $ref: '#/components/responses/Error' }

  /ready:
    get:
      operationId: ready
      summary: Whether the server accepts requests, and its store can be read and written
      tags: [Server]
      security: []
      responses: *health_responses

  /ping:
    get:
      operationId: ping
      summary: Whether the process runs
      tags: [Server]
      security: []
      responses:
        '200':
          description: Yes
          content:
            text/plain:
              schema: { type: string }
        default: { $ref: '#/components/responses/Error' }

  /metrics:
    get:
      operationId: serverMetrics
      summary: Get the metrics of this server in the text format of Prometheus
      description: >-
        Functions have no such metrics. During an outage of the store, this route accepts a known token for up to an hour. To end that
        at once, send the revocation to this server. It takes effect there even if it fails.
      tags: [Server]
      responses:
        '200':
          description: Metrics
          content:
            text/plain:
              schema: { type: string }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/Error' }

  /:
    get:
      operationId: index
      summary: Get the web console in a browser, otherwise a text with the addresses of the APIs
      tags: [Server]
      security: []
      responses:
        '200':
          description: A page or a text
          content:
            text/html:
              schema: { type: string }
            text/plain:
              schema: { type: string }
        default: { $ref: '#/components/responses/Error' }

  /console/{file}:
    get:
      operationId: consoleFile
      summary: Get a file of the web console
      tags: [Server]
      security: []
      parameters:
        - name: file
          in: path
          required: true
          schema: { type: string }
      responses:
        '200':
          description: The file
          content:
            application/octet-stream:
              schema: { type: string, format: binary }
            '*/*':
              schema: { $ref: '#/components/schemas/Content' }
        '304':
          description: The browser has this file
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/Error' }

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: The root token or an access token. A server without a root token does not check it
    link:
      type: apiKey
      in: query
      name: link
      description: A signed link, which permits to read. See `POST /v1/links`

  parameters:
    Basin:
      name: s2-basin
      in: header
      description: Name of the basin. Required, unless the query has `basin` or the host has the form `BASIN.b.DOMAIN`
      schema: { $ref: '#/components/schemas/BasinName' }
    BasinInQuery:
      name: basin
      in: query
      description: Name of the basin, for clients that cannot send headers
      schema: { $ref: '#/components/schemas/BasinName' }
    MaxAge:
      name: max_age_ms
      in: query
      description: |
        The read may miss what other processes have appended within this time, and then saves a request to the bucket.
        A read at the end of a feed still collects all changes, so it saves little.
        Without it, and in Durable Streams, reads miss nothing
      schema: { type: integer, format: int64, minimum: 0 }
    FeedPrefix:
      name: prefix
      in: query
      description: >-
        For a feed: only events of streams with this prefix. Required if the token or link does not cover all streams. In a
        filtered batch of records, one with the single header `leat-type` says how far the read got (`progress`), or up
        to where events are gone (`expired`)
      schema: { type: string }
    FeedTypes:
      name: types
      in: query
      description: >-
        For a feed: only events of these types, separated by commas: `created`, `record`, `reference`, `fence`, `trim`,
        `closed`, `deleted`, `lost`
      schema: { type: string }
    BasinInPath:
      name: basin
      in: path
      required: true
      schema: { $ref: '#/components/schemas/BasinName' }
    StreamInPath:
      name: stream
      in: path
      required: true
      schema: { $ref: '#/components/schemas/StreamName' }
    BucketInPath:
      name: bucket
      in: path
      required: true
      schema: { $ref: '#/components/schemas/BucketName' }
    ContainerInPath:
      name: basin
      in: path
      required: true
      description: Name of a basin or bucket
      schema: { type: string, minLength: 4, maxLength: 64 }
    DurableStreamInPath:
      name: stream
      in: path
      required: true
      description: Without `/` and `..`, and not `streams`. Bucket and stream have at most 122 bytes, with the `/` between them
      schema: { type: string, minLength: 1, maxLength: 117 }
    Prefix:
      name: prefix
      in: query
      description: Begin of the names to list
      schema: { type: string, maxLength: 512 }
    SubscriptionName:
      name: name
      in: path
      required: true
      description: Name of the subscription
      schema: { type: string }
    SubscriptionId:
      name: id
      in: path
      required: true
      description: Name of the subscription, unique among all buckets
      schema: { type: string }
    SubscribedPath:
      name: path
      in: path
      required: true
      description: Path of a stream, relative to `/v1/stream/`
      schema: { type: string }
    StartAfter:
      name: start_after
      in: query
      description: Start after this name, which is the last one of the page before
      schema: { type: string, maxLength: 512 }
    Limit:
      name: limit
      in: query
      description: Largest number of entries, 1,000 by default. 0 and numbers above 1,000 stand for 1,000
      schema: { type: integer, format: int64, minimum: 0 }
    RequestToken:
      name: s2-request-token
      in: header
      description: A random text that identifies the request when the client repeats it
      schema: { type: string, minLength: 1, maxLength: 36 }
    EncryptionKey:
      name: s2-encryption-key
      in: header
      description: Base64 of the key of an encrypted stream, 32 bytes. An append is refused if the stream has no cipher, or if its records have another key
      schema: { type: string, minLength: 1, maxLength: 44 }
    StreamConfigHeader:
      name: s2-stream-config
      in: header
      description: A `StreamConfig` in JSON, which the stream gets if this request creates it
      schema:
        type: string
        contentSchema: { $ref: '#/components/schemas/StreamConfig' }
    Format:
      name: s2-format
      in: header
      description: Encoding of bodies and headers of records in JSON, `raw` by default
      schema: { type: string, enum: [raw, base64] }
    Start:
      name: start
      in: query
      required: true
      description: Begin of the period, in seconds since 1970
      schema: { type: integer, format: int64, minimum: 0, maximum: 4294967295 }
    End:
      name: end
      in: query
      required: true
      description: End of the period, in seconds since 1970
      schema: { type: integer, format: int64, minimum: 0, maximum: 4294967295 }
    Interval:
      name: interval
      in: query
      description: >-
        Length of an interval. The default is `minute` for the sets of appends and reads, and otherwise `hour`. The `storage` of a
        basin has only `hour`, and that of a stream only `minute`. `estimated-billable-usage` has `hour` and `day`
      schema: { type: string, enum: [minute, hour, day] }
    Ttl:
      name: stream-ttl
      in: header
      description: The stream expires this many seconds after its last use
      schema: { type: integer, format: int64, minimum: 0, maximum: 9007199254740991 }
    ExpiresAt:
      name: stream-expires-at
      in: header
      description: The stream expires at this time, in RFC 3339. Excludes `stream-ttl`
      schema: { type: string }
    Closed:
      name: stream-closed
      in: header
      description: '`true` closes the stream'
      schema: { type: string }
    ProducerId:
      name: producer-id
      in: header
      description: Producer of the append. Needs `producer-epoch` and `producer-seq`. A repeated append is stored once
      schema: { type: string, minLength: 1, maxLength: 256 }
    ProducerEpoch:
      name: producer-epoch
      in: header
      description: A higher epoch excludes older instances of the producer
      schema: { type: integer, format: int64, minimum: 0, maximum: 9007199254740991 }
    ProducerSeq:
      name: producer-seq
      in: header
      description: Number of the append within the epoch, from 0
      schema: { type: integer, format: int64, minimum: 0, maximum: 9007199254740991 }
    WriterSeq:
      name: stream-seq
      in: header
      description: A text that must increase with every append
      schema: { type: string, minLength: 1, maxLength: 256 }
    Incarnation:
      name: incarnation
      in: query
      description: Value of `leat-incarnation` of an earlier response. The request is refused if the stream was created again since
      schema: { type: string }
    IfMatch:
      name: if-match
      in: header
      description: ETags of states of the stream, or of reads that were up to date. The request is refused in any other state
      schema: { type: string }
    IfNoneMatch:
      name: if-none-match
      in: header
      description: ETag of the response that the client has. With `*`, a creation is refused if the stream exists. A creation takes no other value
      schema: { type: string }
    ForkedFrom:
      name: stream-forked-from
      in: header
      description: Path of the stream from which to copy
      schema: { type: string }
    ForkOffset:
      name: stream-fork-offset
      in: header
      description: First message that is not copied
      schema: { $ref: '#/components/schemas/Offset' }
    ForkSubOffset:
      name: stream-fork-sub-offset
      in: header
      description: Number of messages of JSON, or bytes of one message, to copy after the offset
      schema: { type: integer, format: int64, minimum: 0, maximum: 9007199254740991 }
    LastEventId:
      name: last-event-id
      in: header
      description: >-
        Id of the last server-sent event, from which to continue. Browsers send it. It ends with the stream's `history` in a basin,
        or its `leat-incarnation` in a bucket, so the request is refused if the stream was created again or restored
      schema: { type: string }

  headers:
    NextOffset:
      description: Offset from which to continue
      schema: { $ref: '#/components/schemas/Offset' }
    SnapshotOffset:
      description: First message that is not part of the snapshot; `-1` without a snapshot
      schema: { type: string }
    UpToDate:
      description: The response reaches the end of the stream
      schema: { type: string, enum: ['true'] }
    Closed:
      description: The stream is closed
      schema: { type: string, enum: ['true'] }
    Cursor:
      description: Parameter `cursor` of the next live read
      schema: { type: string }
    Ttl:
      description: Lifetime after the last use, in seconds
      schema: { type: integer, format: int64, minimum: 0 }
    ExpiresAt:
      description: Time at which the stream expires
      schema: { type: string, format: date-time }
    ProducerEpoch:
      description: Epoch of the last append that is stored for the producer
      schema: { type: integer, format: int64, minimum: 0 }
    ProducerSeq:
      description: Number of the last append that is stored for the producer
      schema: { type: integer, format: int64, minimum: 0 }
    Incarnation:
      description: Changes when the stream is deleted and created again
      schema: { type: string }
    ETag:
      description: State of the stream, or range of messages
      schema: { type: string }
    Location:
      description: Address
      schema: { type: string }
    ProvisionResult:
      description: Whether the request created or changed something
      schema: { type: string, enum: [created, updated, noop] }

  responses:
    Basin:
      description: The basin
      headers:
        s2-provision-result: { $ref: '#/components/headers/ProvisionResult' }
      content:
        application/json:
          schema: { $ref: '#/components/schemas/BasinInfo' }
    BasinConfig:
      description: Configuration of the basin
      content:
        application/json:
          schema: { $ref: '#/components/schemas/BasinConfig' }
    Stream:
      description: The stream
      headers:
        s2-provision-result: { $ref: '#/components/headers/ProvisionResult' }
      content:
        application/json:
          schema: { $ref: '#/components/schemas/StreamInfo' }
    StreamConfig:
      description: Configuration of the stream
      content:
        application/json:
          schema: { $ref: '#/components/schemas/StreamConfig' }
    Location:
      description: The location
      content:
        application/json:
          schema: { $ref: '#/components/schemas/LocationInfo' }
    Bucket:
      description: The bucket
      content:
        application/json:
          schema:
            type: object
            required: [bucket_id, streams]
            properties:
              bucket_id: { $ref: '#/components/schemas/BucketName' }
              streams: { type: integer, format: int64, minimum: 0, description: Number of streams }
    Deleted:
      description: Clients do not see it any more
    Erased:
      description: No read returns the content any more, or the numbers of a dry run
      content:
        application/json:
          schema: { $ref: '#/components/schemas/Erased' }
    BeyondTail:
      description: The read starts at the tail or beyond it, and does not wait
      headers:
        leat-hint:
          description: Advice, if the request does not say where to start
          schema: { type: string }
      content:
        application/json:
          schema: { $ref: '#/components/schemas/TailResponse' }
    Malformed:
      description: A header, a name, a query parameter or the body is malformed
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    NotFound:
      description: It does not exist
      headers:
        stream-closed: { $ref: '#/components/headers/Closed' }
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    Conflict:
      description: The name is in use, the basin is being deleted, or a concurrent change was committed first
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    Invalid:
      description: A value is outside its limits, or values contradict each other
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    NotSupported:
      description: This connection does not support append sessions
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    DurableMalformed:
      description: The request is malformed, or the offset lies beyond the end of the stream
      headers:
        stream-closed: { $ref: '#/components/headers/Closed' }
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    SubscriptionError:
      description: An error. The protocol's field `error` repeats it, with the code in capitals
      headers:
        retry-after: { schema: { type: integer, format: int64 } }
        retry-after-ms: { schema: { type: integer, format: int64 } }
      content:
        application/json:
          schema:
            type: object
            required: [code, message]
            properties:
              code: { type: string }
              message: { type: string }
              error:
                type: object
                properties:
                  code: { type: string }
                  message: { type: string }
                  current_holder: { type: string }
                  generation: { type: integer, format: int64 }
    StaleEpoch:
      description: Another instance of this producer has begun this epoch or a newer one, or the token does not permit the request
      headers:
        producer-epoch: { $ref: '#/components/headers/ProducerEpoch' }
        stream-closed: { $ref: '#/components/headers/Closed' }
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    DurableConflict:
      description: The state of the stream does not permit the request
      headers:
        producer-expected-seq:
          description: Number that the producer must send next
          schema: { type: integer, format: int64, minimum: 0 }
        producer-received-seq:
          description: Number that the producer has sent
          schema: { type: integer, format: int64, minimum: 0 }
        stream-next-offset: { $ref: '#/components/headers/NextOffset' }
        stream-closed: { $ref: '#/components/headers/Closed' }
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    Gone:
      description: A snapshot replaced the messages, or the stream is deleted but still has forks
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    OtherState:
      description: '`if-match`, `if-none-match` or `incarnation` does not hold'
      headers:
        stream-closed: { $ref: '#/components/headers/Closed' }
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    TooLarge:
      description: The body is larger than 4 MiB
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }
    Error:
      description: An error that any request can cause, with status 401, 403, 408, 421, 429, 499, 500, 501 or 503
      headers:
        retry-after:
          description: Seconds to wait before the next attempt
          schema: { type: integer, format: int64 }
        retry-after-ms:
          description: Milliseconds to wait before the next attempt
          schema: { type: integer, format: int64 }
      content: { application/json: { schema: { $ref: '#/components/schemas/Error' } } }

  schemas:
    Error:
      type: object
      required: [code, message]
      properties:
        code:
          type: string
          description: See the tables in the introduction. Later versions can have more codes
        message:
          type: string
          description: What is wrong, for people
        reason:
          type: string
          description: >-
            Tells apart errors with the same code. `read_only`: the server runs with `--read-only`. `read_only_feed`: the request
            would change a feed. `protected`: the basin has deletion protection. `query_not_permitted`: the query
            may match events that the token or link may not read. `malformed_history`: Leat cannot have issued this `history`.
            The errors of Durable Streams have none. Later versions can have more reasons
    WarningDetails:
      type: array
      description: The content of `warning`, for programs. It is present exactly if `warning` is
      items:
        type: object
        required: [code]
        properties:
          code:
            type: string
            description: >-
              `events_expire`: the stream deletes events by age. `incomplete_feed`: a restore or repair has left the feed without some
              earlier events. `uncollected_changes`: the server is read-only, so the feed may lack recent changes. `other_due_time`:
              a retry has asked for a `due_at` that was not stored. Later versions can have more codes
          retention_secs: { type: integer, format: int64, description: 'With `events_expire`, the age at which events are deleted' }
          position: { type: integer, format: int64, description: 'With `other_due_time`, the position of the stored event' }
          index: { type: integer, format: int64, description: 'With `other_due_time` and `skip_stored`, the index of the skipped event' }
    Number:
      type: integer
      format: int64
      minimum: 0
    BasinName:
      type: string
      pattern: ^[a-z0-9][a-z0-9-]*[a-z0-9]$
      minLength: 8
      maxLength: 48
      examples: [orders-eu]
    StreamName:
      type: string
      description: At most 512 bytes of UTF-8 without NUL; not `.` or `..`
      minLength: 1
      maxLength: 512
      examples: [order-42]
    BucketName:
      type: string
      pattern: ^[a-z0-9_-]+$
      minLength: 4
      maxLength: 64
      examples: [chats]
    AccessTokenId:
      type: string
      description: At most 96 bytes
      minLength: 1
      maxLength: 96
    Offset:
      type: string
      description: Number of the next message as 16 hexadecimal digits
      examples: ['000000000000002a']
    HasMore:
      type: boolean
      description: Whether there is another page
    OptionalLocation:
      type: [string, 'null']
      description: Name of the only location of this server
    Content:
      description: Bytes of any content type
    Protobuf:
      description: A message of the S2 API in protobuf
      contentMediaType: application/protobuf
    Frames:
      description: Frames of a session of the S2 API
      contentMediaType: s2s/proto

    BasinInfo:
      type: object
      required: [name, location, created_at, deleted_at, state]
      properties:
        name: { $ref: '#/components/schemas/BasinName' }
        location: { type: string }
        created_at: { type: string, format: date-time }
        deleted_at:
          type: [string, 'null']
          format: date-time
          description: When the deletion began. The basin disappears when all its streams are deleted
        state: { type: string, enum: [active, deleting] }
    StreamInfo:
      type: object
      required: [name, created_at, deleted_at, cipher]
      properties:
        name: { $ref: '#/components/schemas/StreamName' }
        created_at: { type: string, format: date-time }
        deleted_at:
          type: [string, 'null']
          format: date-time
          description: Always null, because deleted streams are not listed
        cipher: { $ref: '#/components/schemas/OptionalCipher' }
    OptionalCipher:
      type: [string, 'null']
      enum: [aegis-256, aes-256-gcm, null]
      description: Cipher of the records, or null without encryption
    BasinConfig:
      type: object
      properties:
        default_stream_config:
          description: What streams have that do not set it themselves
          anyOf:
            - $ref: '#/components/schemas/StreamConfig'
            - type: 'null'
        stream_cipher: { $ref: '#/components/schemas/OptionalCipher' }
        create_stream_on_append: { type: boolean, default: false }
        create_stream_on_read: { type: boolean, default: false }
    FeedSettings:
      type: object
      description: A field that is left out keeps its value, or gets the default. Only the retention can change
      properties:
        name: &feed_name { type: [string, 'null'], description: 'Name by which the feed is read, `$all` by default' }
        bodies: &feed_bodies { type: [boolean, 'null'], description: Whether events contain copies of the records. True by default }
        history: &feed_history { type: [boolean, 'null'], description: 'Whether existing records become events. A new feed needs it if its basin or bucket has streams, and otherwise it is false by default' }
        retention_policy: { $ref: '#/components/schemas/RetentionPolicy' }
    Feed:
      type: object
      required: [name, bodies, history, retention_policy, state, incarnation]
      properties:
        name: *feed_name
        bodies: *feed_bodies
        history: *feed_history
        retention_policy: { $ref: '#/components/schemas/RetentionPolicy' }
        state: { type: string, enum: [enabling, active, removing] }
        incarnation: { type: string, description: A feed that is enabled again has another one and new positions }
    Protection:
      type: object
      required: [protected]
      properties:
        protected:
          type: boolean
          description: Whether deletions, trims, snapshots and shorter retentions are refused with 403 `permission_denied`
        allows_erasure: { type: boolean, default: false, description: Whether records can be erased all the same }
        warning:
          type: string
          description: Only in the answer to a request that protects, if the default retention or that of the feed deletes records
    BasinReconfiguration:
      type: object
      description: A field that is left out keeps its value. Null stands for the default
      properties:
        default_stream_config:
          anyOf:
            - $ref: '#/components/schemas/StreamReconfiguration'
            - type: 'null'
        stream_cipher: { $ref: '#/components/schemas/OptionalCipher' }
        create_stream_on_append: { type: boolean }
        create_stream_on_read: { type: boolean }
    StorageClass:
      type: [string, 'null']
      enum: [standard, express, null]
    RetentionPolicy:
      type: [object, 'null']
      description: How long records are stored after their arrival. It has either `age` or `infinite`
      minProperties: 1
      maxProperties: 1
      properties:
        age: { type: integer, format: int64, minimum: 1, description: Seconds }
        infinite: { $ref: '#/components/schemas/InfiniteRetention' }
    InfiniteRetention:
      type: object
      description: An empty object
    TimestampingMode:
      type: [string, 'null']
      enum: [client-prefer, client-require, arrival, null]
      description: >-
        Where the timestamps of records come from. With `client-prefer`, the default, a record without a timestamp gets its arrival time.
        With `client-require`, its append gets 422. `arrival` ignores the timestamps of clients
    StreamConfig:
      type: object
      properties:
        storage_class: { $ref: '#/components/schemas/StorageClass' }
        retention_policy: { $ref: '#/components/schemas/RetentionPolicy' }
        timestamping:
          type: [object, 'null']
          properties:
            mode: { $ref: '#/components/schemas/TimestampingMode' }
            uncapped:
              type: [boolean, 'null']
              description: Whether a timestamp of a client may lie in the future
        delete_on_empty:
          type: [object, 'null']
          properties:
            min_age_secs:
              type: integer
              format: int64
              minimum: 0
              description: Delete the stream once it is empty, and this many seconds have passed since its last append or its creation, unless it has a subscription; 0 for never
    StreamReconfiguration:
      type: object
      description: A field that is left out keeps its value. Null stands for the default
      properties:
        storage_class: { $ref: '#/components/schemas/StorageClass' }
        retention_policy: { $ref: '#/components/schemas/RetentionPolicy' }
        timestamping:
          type: [object, 'null']
          properties:
            mode: { $ref: '#/components/schemas/TimestampingMode' }
            uncapped: { type: [boolean, 'null'] }
        delete_on_empty:
          type: [object, 'null']
          properties:
            min_age_secs: { type: [integer, 'null'], format: int64, minimum: 0 }

    StreamPosition:
      type: object
      required: [seq_num, timestamp]
      properties:
        seq_num: { $ref: '#/components/schemas/Number' }
        timestamp:
          description: Milliseconds since 1970, unless clients send other numbers
          $ref: '#/components/schemas/Number'
    TailResponse:
      type: object
      required: [tail]
      properties:
        tail: { $ref: '#/components/schemas/StreamPosition' }
    Headers:
      type: array
      description: Pairs of name and value
      items:
        type: array
        minItems: 2
        maxItems: 2
        items: { type: string }
    AppendInput:
      type: object
      required: [records]
      properties:
        records:
          type: array
          minItems: 1
          maxItems: 1000
          items:
            type: object
            properties:
              timestamp:
                type: [integer, 'null']
                format: int64
                minimum: 0
              headers: { $ref: '#/components/schemas/Headers' }
              body: { type: string, description: Empty by default }
        match_seq_num:
          type: [integer, 'null']
          format: int64
          minimum: 0
          description: Sequence number that the first record must get
        fencing_token:
          type: [string, 'null']
          maxLength: 36
          description: Fencing token that the stream must have
    AppendAck:
      type: object
      required: [start, end, tail]
      properties:
        start:
          description: First record
          $ref: '#/components/schemas/StreamPosition'
        end:
          description: Sequence number after the last record, and its timestamp
          $ref: '#/components/schemas/StreamPosition'
        tail:
          description: Tail of the stream
          $ref: '#/components/schemas/StreamPosition'
    ReadBatch:
      type: object
      required: [records]
      properties:
        records:
          type: array
          items:
            type: object
            required: [seq_num, timestamp]
            properties:
              seq_num: { $ref: '#/components/schemas/Number' }
              timestamp: { $ref: '#/components/schemas/Number' }
              headers: { $ref: '#/components/schemas/Headers' }
              body: { type: string, description: Left out if it is empty }
        tail:
          description: Tail of the stream, if the read reaches it
          $ref: '#/components/schemas/StreamPosition'

    OptionalPosition:
      type: [integer, 'null']
      format: int64
      minimum: 0
    PositionOrStart:
      type: [integer, 'null']
      description: A position, or -1 for the place before the first event. A page has -1 only if its read had `after=-1`
      format: int64
      minimum: -1
    EventQuery:
      type: [array, 'null']
      description: One of the items must match. A query without items matches every event
      maxItems: 256
      items:
        type: object
        additionalProperties: false
        properties:
          types: { type: [array, 'null'], items: { type: string }, description: The event must have one of them }
          tags: { type: [array, 'null'], items: { type: string }, description: The event must have all of them }
          stream: { type: [string, 'null'], description: Only for feeds }
          tolerate:
            type: [integer, 'null']
            minimum: 0
            maximum: 1000
            description: >-
              Only for the condition of an append whose first event has an `id`. The item fails it if more events than this match.
              All items together may tolerate 1,000
    EventAppend:
      type: object
      required: [events]
      additionalProperties: false
      properties:
        events:
          type: array
          minItems: 1
          maxItems: 1000
          items:
            type: object
            required: [type]
            additionalProperties: false
            properties:
              type: { type: string, minLength: 1, maxLength: 512 }
              tags: { type: [array, 'null'], maxItems: 100, items: { type: string, minLength: 1, maxLength: 512 } }
              id:
                type: [string, 'null']
                minLength: 1
                maxLength: 512
                description: >-
                  On the first event, it makes a retry of this request idempotent. It does not cover a command that reads and decides
                  again, because Leat looks for it only after the `after` of the condition. Give the events of such a command a tag
                  with its id, and add that tag to its query and condition
              metadata: { type: [object, 'null'], additionalProperties: { type: string } }
              data: { description: Any JSON value. It is stored as it was sent }
              data_base64: { type: [string, 'null'], description: Any bytes instead of `data` }
              due_at:
                # A value with several types has no `type` in this file, because generators make broken classes for it.
                description: |
                  The time of a timer, before the year 2200: an integer of milliseconds since 1970, or a string in RFC 3339 with a zone.
                  A number that looks like seconds is refused. It counts as two tags.

                  A retry with the same `id` keeps the stored time. Another time gets a `warning`, unless the stored timer still waits
                  and a later "now" explains the difference.
        condition:
          type: [object, 'null']
          description: Fails if an event after `after` matches, or any event if `after` is -1, `null` or missing
          additionalProperties: false
          properties:
            fail_if_events_match: { $ref: '#/components/schemas/EventQuery' }
            after: { $ref: '#/components/schemas/PositionOrStart' }
            history: { type: [string, 'null'], description: The `history` of the read }
        skip_stored:
          type: [boolean, 'null']
          description: >-
            Leaves out the events whose `id` the stream or this request already has. If such an event has another type, tags or data,
            the request gets 409 `id_in_use`. It cannot be combined with a `condition`
    Erase:
      type: object
      description: It has either `positions` or a `query`
      additionalProperties: false
      properties:
        positions: { type: [array, 'null'], maxItems: 1000, items: { $ref: '#/components/schemas/Number' } }
        history: { type: [string, 'null'], description: 'The `history` in which the positions were read. In another one, the request gets 409 `other_history`' }
        query: { $ref: '#/components/schemas/EventQuery' }
        dry_run: { type: [boolean, 'null'], description: Only count }
        confirm_all: { type: [boolean, 'null'], description: 'Allows an empty query, and items that name neither a tag nor a stream. A dry run does not need it' }
        copies_only:
          type: [boolean, 'null']
          description: >-
            Required in the feed of a basin and in its parked events, where an erasure leaves the originals in their streams.
            A stream that holds originals refuses it
    Erased:
      type: object
      required: [records, copies, searched, is_complete]
      properties:
        records: { type: integer, format: int64, description: Erased records of the stream }
        copies: { type: integer, format: int64, description: Erased copies in feeds and among parked events }
        searched: { type: integer, format: int64, description: Positions that were searched so far }
        is_complete: { type: boolean }
        types:
          type: object
          description: >-
            Only in a dry run by a client that may also read the stream. For each of the first 100 types among the `records`, the
            number of those that have it
          additionalProperties: { type: integer, format: int64 }
        other_tags:
          type: object
          description: Like `types`, for the first 100 tags that the query does not name
          additionalProperties: { type: integer, format: int64 }
        has_more_types: { type: boolean, description: True if `types` leaves some out }
        has_more_tags: { type: boolean, description: True if `other_tags` leaves some out }
    EventsAppended:
      type: object
      description: '`first` and `last` are the lowest and the highest position of the events of the request'
      required: [first, last]
      properties:
        first: { $ref: '#/components/schemas/Number' }
        last: { $ref: '#/components/schemas/Number' }
        timestamp: { type: integer, format: int64, description: 'The timestamp of the events, in milliseconds since 1970. Not with `skip_stored`' }
        positions:
          type: array
          description: Only with `skip_stored`. The position of each event. A skipped event has that of the earlier event with its id
          items: { $ref: '#/components/schemas/Number' }
        skipped:
          type: array
          description: >-
            Only with `skip_stored`. The indexes of the events that this request has not stored, in ascending order. After a retry, it
            also lists those that the first attempt has stored
          items: { type: integer, format: int64 }
        warning: { type: string, description: 'Present if the stream deletes events by age, or if a retry has asked for a `due_at` that was not stored' }
        warning_details: { $ref: '#/components/schemas/WarningDetails' }
    EventsDeclined:
      type: object
      required: [code, message]
      properties:
        code: { type: string }
        message: { type: string }
        position: { type: integer, format: int64, description: 'With `condition_failed`, and with `id_in_use` unless both events are in the request' }
        index: { type: integer, format: int64, description: Index of the event in the request. With `id_in_use` and `skip_stored` }
        reason: { type: string, description: '`erased` with `id_in_use`, if the request has data for an erased event and is a repeat in all else' }
        after: { type: integer, format: int64, description: With `beyond_end` }
        events: { type: integer, format: int64, description: Number of positions of the stream. With `beyond_end` }
        oldest: { type: integer, format: int64, description: With `events_gone` }
    # It has a name so that the command of a generator can map it to a type that keeps numbers exact.
    StoredJson:
      description: Any JSON value, as it was stored. Its numbers can have more digits than a 64-bit float keeps
    Event:
      type: object
      required: [position, timestamp, type, tags]
      properties:
        position: { $ref: '#/components/schemas/Number' }
        timestamp: { $ref: '#/components/schemas/Number' }
        stream: { type: string, description: Only in feeds }
        type: { type: [string, 'null'] }
        tags: { type: array, items: { type: string } }
        id: { type: string }
        due_at: { type: integer, format: int64, description: 'The time of a timer in milliseconds, rounded up to a second. An erasure keeps it' }
        data: { $ref: '#/components/schemas/StoredJson', description: A body that is JSON without white space around it }
        data_base64: { type: string, description: "Any other body that is not empty. That includes JSON with white space around it, with too deep a nesting, or with an object that begins with the reserved field `$serde_json::private::RawValue`" }
        metadata: { type: object, additionalProperties: { type: string } }
        metadata_base64:
          type: array
          description: Names and values of the headers that repeat a name in `metadata`, are not UTF-8, or have the reserved name `$serde_json::private::RawValue`
          items: { type: array, minItems: 2, maxItems: 2, items: { type: string } }
        erased: { type: boolean, description: True if its data and metadata were erased }
        lost: { type: boolean, description: 'True for the placeholder of a repair. It matches every query, because the lost event may have matched' }
    EventPage:
      type: object
      required: [events, head, next, has_more, oldest, history]
      properties:
        events: { type: array, items: { $ref: '#/components/schemas/Event' } }
        head:
          description: Position up to which the read has looked. It is the `after` of a condition once `has_more` is false
          $ref: '#/components/schemas/PositionOrStart'
        next:
          description: The `after` of the next page, or its `before` in a backward read
          $ref: '#/components/schemas/PositionOrStart'
        has_more: { type: boolean }
        oldest: { type: integer, format: int64, description: 'First position that the stream keeps, or 0 if none of its events was trimmed or has expired. Above 0 also in a feed that a restore or repair has left incomplete, as `warning` then says' }
        history: { type: [string, 'null'], description: Changes whenever positions can get another meaning }
        edition: { type: string, description: 'Changes with erasures, repairs, trims and expiry. Only streams with an index have one' }
        mark: { type: string, description: Stands for all erasures so far. Each page with an `edition` has one }
        erased:
          type: array
          description: >-
            With `since`, sorted and disjoint ranges that contain all positions which were erased between `since` and `mark`. They may be
            too wide, and are not limited to the query or to `after`. A server-sent event has those since the event before it
          items: { type: array, description: The first and the last position, minItems: 2, maxItems: 2, items: { type: integer, format: int64 } }
        state: { $ref: '#/components/schemas/SavedState' }
        warning: { type: string, description: 'Present if the stream deletes events by age, or if a feed may lack events, as on a read-only server' }
        warning_details: { $ref: '#/components/schemas/WarningDetails' }
    QueriedEvents:
      type: object
      description: For a `query`, it has the fields of an `EventPage`. For `reads`, it has only `pages`
      minProperties: 1
      dependentRequired:
        events: [head, next, has_more, oldest, history]
      properties:
        events: { type: array, items: { $ref: '#/components/schemas/Event' } }
        head: { $ref: '#/components/schemas/PositionOrStart' }
        next: { $ref: '#/components/schemas/PositionOrStart' }
        has_more: { type: boolean }
        oldest: { $ref: '#/components/schemas/Number' }
        history: { type: [string, 'null'] }
        edition: { type: string }
        mark: { type: string }
        erased: { type: array, items: { type: array, minItems: 2, maxItems: 2, items: { type: integer, format: int64 } } }
        state: { $ref: '#/components/schemas/SavedState' }
        warning: { type: string }
        warning_details: { $ref: '#/components/schemas/WarningDetails' }
        pages:
          type: array
          description: '`null` stands for a read that has failed, or has no room beside the others. Send it alone'
          items:
            anyOf:
              - $ref: '#/components/schemas/EventPage'
              - type: 'null'
    SavedState:
      type: object
      description: The fold of all matches up to `position`, if the read has asked for a state and there is a valid one
      required: [position, data]
      properties:
        position: { $ref: '#/components/schemas/Number' }
        data: { $ref: '#/components/schemas/StoredJson', description: The saved JSON }
    IndexStatus:
      type: object
      required: [indexed_to, tail, is_complete, last_bare_reference]
      properties:
        indexed_to: { type: integer, format: int64, description: The index has all events before this position }
        tail: { type: integer, format: int64, description: 'Position of the next event. In a feed, it counts only the collected events' }
        is_complete: { type: boolean }
        last_bare_reference:
          description: In a feed, the last `reference` without type, tags and id
          $ref: '#/components/schemas/OptionalPosition'
    # An alias for the types that programs have generated. In Go, this is the name of the constructor of `Subscription`.
    NewSubscription: { $ref: '#/components/schemas/SubscriptionSettings' }
    SubscriptionSettings:
      type: object
      description: It needs either `url` or `queue`
      properties:
        url: { type: string, description: 'URL of a webhook, or `leat:handler` for a handler inside a Rust program' }
        queue: { type: string, description: 'Name, URL or ARN of an allowed queue of Amazon SQS, instead of `url`' }
        batch_bytes: { type: [integer, 'null'], minimum: 4096, maximum: 8388608, description: Largest body. A larger event is sent as a reference }
        park_after: { type: [integer, 'null'], minimum: 1, maximum: 10000, description: Failed attempts with a single event after which it is parked }
        pause_on_gone: { type: boolean, description: Whether the answer 410 pauses the subscription }
        headers: { type: [object, 'null'], additionalProperties: { type: string }, description: Headers of each call. Their values are never shown }
        secret: { type: [string, 'null'], description: '`whsec_` and 24 to 64 bytes in base64. Calls are then signed as in Standard Webhooks' }
        group_by_tag: { type: string, description: Begin of the tag that is the group of a message in a FIFO queue }
        stream: { type: string, description: 'Stream to follow instead of the feed. The name of the feed means the feed, and is shown as `null`' }
        history: { type: [string, 'null'], description: 'The `history` in which `position` was read. In another one, the request gets 409 `other_history`' }
        prefix: { type: string, description: Begin of the names of the streams }
        types: { type: array, items: { type: string }, description: Types of events; all by default }
        query: { $ref: '#/components/schemas/SubscriptionQuery' }
        position: { type: integer, format: int64, minimum: 0, description: First position; the end of the feed or stream by default }
        format: { type: string, enum: [records, events], description: '`records` by default. With `events`, the receiver gets each event as a read of events gives it' }
        when: { type: string, enum: [arrival, due], description: 'With `arrival`, timers are sent at once. Without `when`, an early timer of a type in `query` stops the subscription. With `due`, each event is sent at its `due_at`, in the format `events`. That needs a stream or feed with infinite retention' }
        delay_ms: { $ref: '#/components/schemas/Delay' }
        batch_events: { type: integer, minimum: 1, maximum: 1000, description: 'Most events in one batch, 1,000 by default' }
        timeout_ms: { type: integer, minimum: 1000, maximum: 30000, description: 30 seconds by default }
    Delay:
      type: [integer, 'null']
      format: int64
      minimum: 0
      maximum: 316224000000
      description: Time from the arrival of an event until it is sent. It needs a `stream` other than the feed, and must be shorter than its retention
    PermittedEvents:
      type: [array, 'null']
      description: >-
        The query to which a link or token is limited. It then reads only at `…/events` and `…/events/query`. Each item needs a
        type or a tag, and cannot name a stream
      items:
        type: object
        properties:
          types: { type: [array, 'null'], items: { type: string } }
          tags: { type: [array, 'null'], items: { type: string } }
          stream: { type: [string, 'null'], description: Must be null }
    SubscriptionQuery:
      type: [array, 'null']
      maxItems: 256
      description: Selects by the headers `type` and `tag` of the records. One item must match
      items:
        type: object
        properties:
          types: { type: array, items: { type: string }, description: The record has one of these types }
          tags: { type: array, items: { type: string }, description: The record has all of these tags }
          stream: { type: string, description: The record is in this stream }
    NewDurableSubscription:
      type: object
      required: [type]
      properties:
        type: { type: string, enum: [webhook, pull-wake] }
        pattern: { type: string, description: '`*` stands for one segment, `**` for any number' }
        streams: { type: array, items: { type: string } }
        webhook: { type: object, required: [url], properties: { url: { type: string } } }
        wake_stream: { type: string }
        lease_ttl_ms: { type: integer, minimum: 1000, maximum: 600000, description: 30 seconds by default }
        description: { type: string, maxLength: 1024 }
    SubscriptionChange:
      type: object
      description: A missing field stays as it is, and `null` gives a setting its default
      properties:
        paused: { type: boolean }
        batch_events: { type: [integer, 'null'], minimum: 1, maximum: 1000 }
        timeout_ms: { type: [integer, 'null'], minimum: 1000, maximum: 30000 }
        position: { $ref: '#/components/schemas/Number' }
        query: { $ref: '#/components/schemas/SubscriptionQuery', description: Selects the events from the position on. Parked events stay }
        url: { type: string, description: 'URL of a webhook, or `leat:handler` for a handler inside a Rust program' }
        queue: { type: string, description: 'Name, URL or ARN of an allowed queue of Amazon SQS, instead of `url`' }
        batch_bytes: { type: [integer, 'null'], minimum: 4096, maximum: 8388608, description: Largest body. A larger event is sent as a reference }
        park_after: { type: [integer, 'null'], minimum: 1, maximum: 10000, description: Failed attempts with a single event after which it is parked }
        pause_on_gone: { type: [boolean, 'null'], description: Whether the answer 410 pauses the subscription }
        headers: { type: [object, 'null'], additionalProperties: { type: string }, description: Headers of each call. Their values are never shown. A new `url` needs them again }
        secret: { type: [string, 'null'], description: '`whsec_` and 24 to 64 bytes in base64. Calls are then signed as in Standard Webhooks' }
        delay_ms: { $ref: '#/components/schemas/Delay' }
        history: { type: [string, 'null'], description: 'The `history` in which `position`, `skip` or `park` was read. In another one, the request gets 409 `other_history`' }
        when: { type: string, enum: [arrival, due], description: 'Only the value that the status shows is accepted. `arrival` ends `stops_at_timers`' }
        clock: { description: 'Time within the last year from which on timers are sent, also again. An integer of milliseconds since 1970, or a string in RFC 3339' }
        skip: { type: integer, format: int64, minimum: 0, description: Drops the next event if it has this position }
        park: { type: integer, format: int64, minimum: 0, description: Parks the next event if it has this position }
        resend: { $ref: '#/components/schemas/ChosenEvents' }
        discard: { $ref: '#/components/schemas/ChosenEvents' }

    ChosenEvents:
      description: The string `all` for all parked events, or an array of their positions

    ParkedEvents:
      type: object
      required: [parked, has_more]
      properties:
        parked:
          type: array
          items:
            type: object
            required: [event, parked_at, reason, resending]
            properties:
              event: { type: object, description: The event as a receiver gets it. It counts as expired if the copy is gone }
              parked_in: { type: string, description: 'The history to which its position belongs, if that is an earlier one' }
              parked_at: { type: string, format: date-time }
              reason: { type: [string, 'null'], description: 'Why it was parked. The answer of the receiver follows a colon, until the next erasure in the basin' }
              resending: { type: boolean, description: Whether it waits to be sent again }
        has_more: { $ref: '#/components/schemas/HasMore' }
    EventBatch:
      type: object
      description: The body of a webhook request or queue message in the format `events`
      required: [subscription_id, basin, feed, history, next_position, events]
      properties:
        subscription_id: { type: string, description: The name of the subscription }
        basin: { type: string }
        feed: { type: string, description: The id of the followed feed or stream. It changes with the `history` }
        history: { type: string, description: The history to which the positions belong }
        when: { type: string, description: Is `due` in a batch of timers }
        resent: { type: boolean, description: True if the batch has a parked event that is sent again }
        parked_in: { type: string, description: 'The history of the position of a resent event, if that is an earlier one' }
        next_position: { type: integer, format: int64, description: The position of the subscription once the batch is acknowledged }
        events:
          type: array
          description: It is empty if Leat only checks whether the receiver is available
          items: { $ref: '#/components/schemas/DeliveredEvent' }
    DeliveredEvent:
      type: object
      description: An `Event` in a batch. Check `expired`, `reference`, `lost` and `erased` before you use its data
      required: [position, type, tags]
      properties:
        position: { $ref: '#/components/schemas/Number' }
        timestamp: { type: integer, format: int64, description: Missing only with `expired` }
        stream: { type: string }
        type: { type: [string, 'null'] }
        tags: { type: array, items: { type: string } }
        id: { type: string }
        due_at: { type: integer, format: int64 }
        data: { $ref: '#/components/schemas/StoredJson', description: A body that is JSON without white space around it }
        data_base64: { type: string }
        metadata: { type: object, additionalProperties: { type: string } }
        metadata_base64: { type: array, items: { type: array, minItems: 2, maxItems: 2, items: { type: string } } }
        erased: { type: boolean }
        lost: { type: boolean }
        reference: { type: boolean, description: True if the event comes without its data. Read it from its stream }
        expired: { type: integer, format: int64, description: 'Stands for this many events up to `position` that are gone, whatever the query' }
    RecordBatch:
      type: object
      description: Like an `EventBatch`, in the format `records`
      required: [subscription_id, basin, feed, history, next_position, events]
      properties:
        subscription_id: { type: string }
        basin: { type: string }
        feed: { type: string }
        history: { type: string }
        resent: { type: boolean }
        parked_in: { type: string }
        next_position: { $ref: '#/components/schemas/Number' }
        events: { type: array, items: { $ref: '#/components/schemas/DeliveredRecord' } }
    DeliveredRecord:
      type: object
      description: A change of a stream in a batch. With the type `expired`, its only other fields are `position` and `count`
      required: [position, type]
      properties:
        position: { $ref: '#/components/schemas/Number' }
        type: { type: string, enum: [created, record, reference, fence, trim, closed, deleted, lost, expired] }
        stream: { type: string }
        incarnation: { type: string, description: Changes if the stream is created again }
        seq_num: { $ref: '#/components/schemas/Number' }
        next_seq_num: { $ref: '#/components/schemas/Number' }
        timestamp: { $ref: '#/components/schemas/Number' }
        headers: { type: array, items: { type: array, minItems: 2, maxItems: 2, items: { type: string } } }
        body: { type: string }
        encoding: { type: string, description: Is `base64` if the headers and the body are encoded so }
        count: { type: integer, format: int64, description: The number of events up to `position` that are gone }
    SubscriptionPaths:
      type: object
      required: [streams]
      properties:
        streams: { type: array, items: { type: string } }
    Subscriptions:
      type: object
      required: [subscriptions, has_more]
      properties:
        subscriptions: { type: array, items: { $ref: '#/components/schemas/Subscription' } }
        has_more: { $ref: '#/components/schemas/HasMore' }
    Subscription:
      type: object
      required: [name, type, status, position, tail, lag_ms, failures, last_error, expired_events]
      properties:
        name: { type: string }
        type: { type: string, enum: [events, webhook, pull-wake] }
        created_at: { type: string, format: date-time }
        status: { type: string, enum: [active, paused, failed] }
        position: { type: integer, format: int64, description: Next position in the feed or stream }
        history: { type: [string, 'null'], description: The history to which `position` belongs }
        tail: { type: integer, format: int64, description: End of the feed or stream }
        lag_ms: { type: integer, format: int64, description: 'Age of the oldest event that waits, counted from its due time or the end of its delay if it has one' }
        failures: { type: integer, format: int64, description: Failed attempts since the last success }
        next_attempt_at: { type: [string, 'null'], description: 'Time of the next retry, or at which the next event is due' }
        when: { type: string, enum: [arrival, due] }
        stops_at_timers: { type: boolean, description: 'Present if `when` was never given and the `query` names types. The subscription then stops at a timer of those types until that is due' }
        clock: { type: [string, 'null'], description: The timers below `position` that were due before this time are done }
        next_due_at: { type: [string, 'null'], description: 'When the next timer or delayed event is due, unless one is due already' }
        next_search_at: { type: [string, 'null'], description: 'When Leat continues its search for the next timer, if it does not know that one' }
        last_error: { type: [object, 'null'], properties: { at: { type: string }, message: { type: string } } }
        expired_events: { type: integer, format: int64, description: Events that expired before the subscription reached them }
        warnings:
          type: array
          items: { type: string }
          description: |
            Present if a subscription without `when` has sent a timer early, or if an event had several tags for the one group
            of a FIFO message. Each names the newest such event. A new `query` clears them.
        failed_batch:
          type: [object, 'null']
          description: The batch of the last attempt, if that has failed
          properties:
            first: { type: integer, format: int64, description: Position of its first event }
            last: { type: integer, format: int64, description: Position of its last event }
            events: { type: integer, format: int64 }
            status: { type: [integer, 'null'], format: int64, description: Status of the answer }
            answer: { type: string, description: 'First 256 bytes of the answer, until the next erasure in the basin' }
        failing_position: { type: [integer, 'null'], format: int64, description: The event that the receiver has refused on its own }
        parked_events: { type: integer, format: int64 }
        stream: { type: [string, 'null'] }
        queue: { type: [string, 'null'] }
        group_by_tag: { type: [string, 'null'] }
        batch_bytes: { type: [integer, 'null'], format: int64 }
        park_after: { type: [integer, 'null'], format: int64 }
        format: { type: string, enum: [records, events] }
        delay_ms: { $ref: '#/components/schemas/Delay' }
        pause_on_gone: { type: boolean }
        header_names: { type: array, items: { type: string } }
        signature: { type: [string, 'null'], enum: [ed25519, standard-webhooks, null] }
        url: { type: [string, 'null'] }
        prefix: { type: string }
        types: { type: array, items: { type: string } }
        query: { $ref: '#/components/schemas/SubscriptionQuery' }
        batch_events: { $ref: '#/components/schemas/Number' }
        timeout_ms: { $ref: '#/components/schemas/Number' }
        id: { type: string }
        subscription_id: { type: string }
        pattern: { type: [string, 'null'] }
        streams: { type: array, items: { $ref: '#/components/schemas/SubscribedStream' } }
        wake_stream: { type: [string, 'null'] }
        lease_ttl_ms: { $ref: '#/components/schemas/Number' }
        description: { type: [string, 'null'] }
        webhook:
          type: object
          properties:
            url: { type: string }
            signing: { type: object, properties: { alg: { type: string }, kid: { type: string }, jwks_url: { type: string } } }
    SubscribedStream:
      type: object
      required: [path, link_type, acked_offset, tail_offset, has_pending]
      properties:
        path: { type: string }
        link_type: { type: string, enum: [explicit, glob] }
        acked_offset: { $ref: '#/components/schemas/Offset' }
        tail_offset: { $ref: '#/components/schemas/Offset' }
        has_pending: { type: boolean }
    Claim:
      type: object
      required: [worker]
      properties:
        worker: { type: string, minLength: 1, maxLength: 256 }
    Wake:
      type: object
      required: [wake_id, generation, token, streams, lease_ttl_ms]
      properties:
        wake_id: { type: string }
        generation: { $ref: '#/components/schemas/Number' }
        token: { type: string }
        streams: { type: array, items: { $ref: '#/components/schemas/SubscribedStream' } }
        lease_ttl_ms: { $ref: '#/components/schemas/Number' }
    WakeReport:
      type: object
      required: [wake_id, generation]
      properties:
        wake_id: { type: string }
        generation: { $ref: '#/components/schemas/Number' }
        acks:
          type: array
          items: { type: object, properties: { stream: { type: string }, offset: { $ref: '#/components/schemas/Offset' } } }
        done: { type: boolean, description: Ends the wake. Otherwise the lease is extended }
    WakeAcknowledged:
      type: object
      required: [ok, next_wake]
      properties:
        ok: { type: boolean }
        next_wake: { type: boolean, description: Whether another wake follows }
    WebhookKeys:
      type: object
      required: [keys]
      properties:
        keys: { type: array, items: { type: object, description: A JSON Web Key } }
    Scope:
      type: object
      description: What an access token permits
      properties:
        basins: { $ref: '#/components/schemas/Names' }
        streams: { $ref: '#/components/schemas/Names' }
        access_tokens: { $ref: '#/components/schemas/Names' }
        op_groups:
          type: [object, 'null']
          properties:
            account: { $ref: '#/components/schemas/Permissions' }
            basin: { $ref: '#/components/schemas/Permissions' }
            stream: { $ref: '#/components/schemas/Permissions' }
        erase: { type: [boolean, 'null'], description: Permits to erase records. No group or operation includes that }
        read_events:
          $ref: '#/components/schemas/PermittedEvents'
          description: The events that the token may read, in the place of the operation `read`. It limits no other operation
        only_events:
          $ref: '#/components/schemas/PermittedEvents'
          description: >-
            Limits every operation to these events: reads, appends, conditions, ids, states, erasures by query, links, and the tokens
            that it issues, lists and revokes. All other routes answer 403. It must not be null, and excludes `read_events`
        ops:
          type: [array, 'null']
          description: Operations, besides those of the groups
          items:
            type: string
            enum:
              - list-basins
              - create-basin
              - delete-basin
              - reconfigure-basin
              - get-basin-config
              - issue-access-token
              - revoke-access-token
              - list-access-tokens
              - list-streams
              - create-stream
              - delete-stream
              - get-stream-config
              - reconfigure-stream
              - check-tail
              - append
              - read
              - trim
              - fence
              - account-metrics
              - basin-metrics
              - stream-metrics
              - list-locations
              - get-default-location
              - set-default-location
    Names:
      type: [object, 'null']
      description: One name, or all names with a prefix. Null stands for none
      minProperties: 1
      maxProperties: 1
      properties:
        exact: { type: string }
        prefix: { type: string }
    Permissions:
      type: [object, 'null']
      properties:
        read: { type: boolean, default: false }
        write: { type: boolean, default: false }
    AccessTokenInfo:
      type: object
      required: [id, expires_at, auto_prefix_streams, scope]
      properties:
        id: { $ref: '#/components/schemas/AccessTokenId' }
        expires_at: { type: [string, 'null'], format: date-time }
        auto_prefix_streams: { type: boolean }
        scope: { $ref: '#/components/schemas/Scope' }

    LocationInfo:
      type: object
      required: [name, is_private, storage_classes, default_storage_class]
      properties:
        name: { type: string }
        is_private: { type: boolean }
        storage_classes:
          type: array
          items: { type: string, enum: [standard, express] }
        default_storage_class: { type: string, enum: [standard, express] }

    Points:
      type: array
      description: 'Pairs: a time in seconds since 1970, and a value'
      items:
        type: array
        minItems: 2
        maxItems: 2
        items: { type: number }
    MetricUnit:
      type: string
      enum: [bytes, operations, usd]
    Metric:
      type: object
      description: It has one of these fields
      minProperties: 1
      maxProperties: 1
      properties:
        accumulation:
          type: object
          description: Sums over intervals, by their start
          required: [name, unit, interval, values]
          properties:
            name: { type: string }
            unit: { $ref: '#/components/schemas/MetricUnit' }
            interval: { type: string, enum: [minute, hour, day] }
            values: { $ref: '#/components/schemas/Points' }
        gauge:
          type: object
          description: Values at certain times
          required: [name, unit, values]
          properties:
            name: { type: string }
            unit: { $ref: '#/components/schemas/MetricUnit' }
            values: { $ref: '#/components/schemas/Points' }
        label:
          type: object
          description: Names of the basins and buckets that were in use
          required: [name, values]
          properties:
            name: { type: string }
            values:
              type: array
              items: { type: string }

    StreamDetails:
      type: object
      required:
        [name, created_at, last_append_at, first_seq_num, tail, stored_bytes, fencing_token, cipher, config]
      properties:
        name: { $ref: '#/components/schemas/StreamName' }
        created_at: { type: string, format: date-time }
        last_append_at: { type: [string, 'null'], format: date-time }
        first_seq_num:
          description: First record that was not trimmed. It may have expired
          $ref: '#/components/schemas/Number'
        tail: { $ref: '#/components/schemas/StreamPosition' }
        stored_bytes:
          description: Metered size of the stored records
          $ref: '#/components/schemas/Number'
        erasure_counter:
          description: >-
            Changes whenever records of this stream are erased, so a page that shows records reads them again. It is not the
            number of erasures, and a repair or another retention can change it, too
          $ref: '#/components/schemas/Number'
        fencing_token: { type: string }
        cipher: { $ref: '#/components/schemas/OptionalCipher' }
        config: { $ref: '#/components/schemas/StreamConfig' }
        durable: { $ref: '#/components/schemas/DurableDetails' }
        feed_problems:
          description: >-
            Only for a feed that lacks changes: the reasons, each with the stream and the way out. If new events wait,
            `tail` is the end of the stored ones
          type: array
          items: { type: string }
    DurableDetails:
      type: object
      description: What only Durable Streams have
      required:
        - content_type
        - closed
        - ttl_secs
        - expires_at
        - stream_seq
        - producers
        - has_older_producers
        - forked_from
        - forks
        - snapshot
      properties:
        content_type: { type: string }
        closed: { type: boolean }
        ttl_secs: { type: [integer, 'null'], format: int64, description: Lifetime after the last use }
        expires_at: { type: [string, 'null'], format: date-time }
        stream_seq: { type: [string, 'null'] }
        producers:
          type: array
          items:
            type: object
            required: [id, epoch, seq, last_append_at]
            properties:
              id: { type: string }
              epoch: { $ref: '#/components/schemas/Number' }
              seq: { $ref: '#/components/schemas/Number' }
              last_append_at: { type: string, format: date-time }
        has_older_producers: { type: boolean, description: Whether the stream knows more producers }
        forked_from:
          anyOf:
            - $ref: '#/components/schemas/RelatedStream'
            - type: 'null'
        forks:
          type: array
          items: { $ref: '#/components/schemas/RelatedStream' }
        snapshot:
          type: [object, 'null']
          required: [seq_num, content_type, bytes]
          properties:
            seq_num: { $ref: '#/components/schemas/Number' }
            content_type: { type: string }
            bytes: { $ref: '#/components/schemas/Number' }
    RelatedStream:
      type: object
      required: [stream, same_bucket]
      properties:
        stream: { type: [string, 'null'], description: Null if the token does not permit to see it }
        same_bucket: { type: boolean }
        seq_num:
          description: First message that was not copied
          $ref: '#/components/schemas/Number'
    DurableStreamInfo:
      type: object
      required: [stream_id, status, content_type, tail_offset, next_offset, created_at_ms, last_write_at_ms]
      properties:
        stream_id: { type: string }
        status: { type: string, enum: [open, closed] }
        content_type: { type: string }
        tail_offset:
          description: Number of messages
          $ref: '#/components/schemas/Number'
        next_offset: { $ref: '#/components/schemas/Offset' }
        created_at_ms: { $ref: '#/components/schemas/Number' }
        last_write_at_ms: { $ref: '#/components/schemas/Number' }

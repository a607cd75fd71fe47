# The operations of the table test. `rows.rs` explains the fields of a row. A step has one of these forms:
#
#   METHOD PATH | HEADER=VALUE JSON => STATUS   a request; its headers, body and expected status are optional
#   WAIT SECONDS
#   START, BACKUP, VERIFY, RESTORE, REPAIR      the start of a server, or a command
#   LOSE PREFIX, LOSE STORE                     the bucket loses these objects, or all but the backup
#   NAME                                        the steps of a script
#   COUNT times STEP                            a repetition, in which <n> counts from 0
#
# <large> is a text that needs a chunk. Any other <name> is that field of the latest response which had it.

# The store requests whose fault may end an operation with an error. That error must still be true.
allowed_errors:
  # A second DELETE could arrive late, and remove a newer token with the same id.
  - request: DELETE tokens
    faults: [Unavailable, Held, HangAfterApply]
    rows: [revokeAccessToken]
  # After a second attempt, the first one could bring the marker back, or remove that of a later restore.
  - { request: PUT meta/restore, faults: [Held], rows: [command/restore] }
  - { request: DELETE meta/restore, faults: [Held], rows: [command/restore] }

quick_rows: [
    accountMetrics, append, append/chunk, append/creating, append/foreign_journal, append/in_feed, append/old_cache,
    append/outdated_cache, append/own_journal, append/session, appendEvents, appendEvents/conditional,
    appendEvents/delivered, appendToDurableStream/producer, checkTail, checkTail/feed, checkTail/token, claimWake,
    command/serve,
    createBasin, createBasinSubscription, createDurableStream, createStream, deleteBasin, deleteStream,
    enableBasinFeed, eraseRecords, getBasinSubscription, issueAccessToken, listAccessTokens, listBasins, listStreams,
    putSnapshot, read, read/feed_long_poll, read/foreign_journal, read/session, readDurableStream/sse, readEvents,
    readEvents/state, ready, reconfigureStream, revokeAccessToken, saveState,
  ]

without_store: [consoleFile, getDefaultLocation, health, index, listLocations, ping, serverMetrics, setDefaultLocation]

varying_fields: [
    access_token, clock, created_at, created_at_ms, deleted_at, edition, expires_at, generation, history, incarnation,
    lag_ms, last_append_at, last_error, last_write_at_ms, leat-incarnation, leat-timestamp, link, mark, message,
    next_attempt_at, parked_at, parked_in, timestamp, token, wake_id,
  ]

scripts:
  basin:
    - POST /v1/basins {"basin":"recovery","config":{"create_stream_on_append":true}}
  append:
    - &append POST /v1/streams/a/records {"records":[{"body":"small"}]}
  append_chunk:
    - &append_chunk POST /v1/streams/a/records {"records":[{"body":"<large>"}]}
  stream: [basin, append]
  long_stream: [stream, 2 times append_chunk, append]
  records:
    - &read GET /v1/streams/a/records?seq_num=0
  append_to_five:
    - 4 times POST /v1/streams/other-<n>/records {"records":[{"body":"other"}]}
    - append
  open_journal: [8 times append_to_five]

  append_event:
    - &append_event POST /v1/streams/a/events {"events":[{"type":"paid","tags":["order:1"],"data":1}]}
  event_stream: [basin, append_event]
  long_event_stream:
    - event_stream
    - 2 times POST /v1/streams/a/events {"events":[{"type":"paid","tags":["order:<n>"],"data":"<large>"}]}
    - fill_segment
    - PUT /v1/streams/a/index
  fill_segment:
    - 52 times POST /v1/streams/a/records {"records":[{},{},{},{},{}]}
  events:
    - GET /v1/streams/a/events?type=paid
  save_state:
    - events
    - &save_state PUT /v1/streams/a/state {"name":"sum","query":[{"tags":["order:1"]}],"position":0,"edition":"<edition>","data":1}
  state:
    - &read_state GET /v1/streams/a/events?tag=order:1&state=sum

  enable_feed:
    - &enable_feed PUT /v1/basins/recovery/feed {"history":true,"retention_policy":{"age":604800}}
  feed:
    - GET /v1/streams/$all/records?seq_num=0
  # The feed has all changes, and the stream has no marker any more.
  quiet_feed: [enable_feed, feed, WAIT 5, feed, WAIT 5]

  subscribe:
    - &subscribe PUT /v1/basins/recovery/subscriptions/s {"url":"https://mailer.invalid/","stream":"a","format":"events","position":0}
  subscribe_to_feed:
    - &subscribe_to_feed PUT /v1/basins/recovery/subscriptions/s {"url":"https://mailer.invalid/","format":"events","position":0}
  subscription:
    - &get_subscription GET /v1/basins/recovery/subscriptions/s
  park:
    - &park PATCH /v1/basins/recovery/subscriptions/s {"park":0}
  timer:
    - PUT /v1/basins/recovery/subscriptions/s {"url":"https://mailer.invalid/","stream":"a","when":"due"}
    - POST /v1/streams/a/events {"events":[{"type":"renewal-due","due_at":"2030-01-31T12:00:00Z"}]}

  issue_token:
    - &issue_token POST /v1/access-tokens {"id":"web","scope":{"basins":{"prefix":""},"streams":{"prefix":""},"op_groups":{"stream":{"read":true}}}}
  use_token:
    - &use_token GET /v1/streams/a/records/tail | authorization=Bearer <access_token>
  usage: [stream, WAIT 130]

  bucket: [PUT /ds/chats]
  durable_stream:
    - bucket
    - &create_durable PUT /ds/chats/a ["first"]
  append_message:
    - &append_message POST /ds/chats/a ["more"]
  long_durable_stream:
    - durable_stream
    - 2 times POST /ds/chats/a ["<large>"]
  messages:
    - &read_messages GET /ds/chats/a?offset=-1
  snapshot:
    - &put_snapshot PUT /ds/chats/a/snapshot/0000000000000001 {"count":1}
  enable_bucket_feed:
    - &enable_bucket_feed PUT /v1/buckets/chats/feed {"history":true}
  bucket_feed:
    - &read_bucket_feed GET /ds/chats/$all?offset=-1
  # A subscription of Durable Streams, for which one message waits.
  pull:
    - durable_stream
    - PUT /ds/chats/wakes
    - &create_pull PUT /v1/stream/__ds/subscriptions/p {"type":"pull-wake","pattern":"chats/*","wake_stream":"chats/wakes"}
    - append_message
  pull_status:
    - &get_pull GET /v1/stream/__ds/subscriptions/p
  add_stream:
    - &add_stream POST /v1/stream/__ds/subscriptions/p/streams {"streams":["chats/b"]}
  claim:
    - &claim POST /v1/stream/__ds/subscriptions/p/claim {"worker":"w"}

rows:
  # Commands. Each is a new process, so the empty warm-up only saves the second run.
  command/serve: { given: [stream], warm_up: [WAIT 0], request: START, after_success: [records], next: *append }
  command/serve/new_store:
    given: [LOSE STORE]
    warm_up: [WAIT 0]
    request: START
    next: PUT /v1/basins/recovery {}
  command/backup: { given: [long_stream], warm_up: [WAIT 0], request: BACKUP, effect: [VERIFY], next: *append }
  # An erasure is refused if the marker of the restore has come back.
  command/restore:
    given: [long_stream, BACKUP, LOSE STORE, START]
    warm_up: [WAIT 0]
    request: RESTORE
    effect: [records]
    after_success: [GET /v1/streams, 'POST /v1/streams/a/erase {"positions":[0]}']
    next: *append
  command/repair:
    given: [stream, append_chunk, append, LOSE data/]
    warm_up: [WAIT 0]
    request: REPAIR
    effect: [GET /v1/streams/a/records?seq_num=1]
    next: *append

  # Basins
  listBasins: { given: [basin], request: GET /v1/basins }
  getBasinConfig: { given: [basin], request: GET /v1/basins/recovery }
  getBasinProtection: { given: [basin], request: GET /v1/basins/recovery/protection }
  createBasin:
    request: POST /v1/basins {"basin":"recovery"}
    effect: [GET /v1/basins/recovery, GET /v1/basins]
    next: PUT /v1/streams/a {}
  ensureBasin:
    request: PUT /v1/basins/recovery {}
    effect: [GET /v1/basins/recovery, GET /v1/basins]
  reconfigureBasin:
    given: [basin]
    request: PATCH /v1/basins/recovery {"create_stream_on_read":true}
    effect: [GET /v1/basins/recovery]
  setBasinProtection:
    given: [basin]
    request: PUT /v1/basins/recovery/protection {"protected":true}
    effect: [GET /v1/basins/recovery/protection]
  deleteBasin:
    given: [stream]
    request: DELETE /v1/basins/recovery
    background_secs: 10
    effect: [GET /v1/basins/recovery]
    next: POST /v1/basins {"basin":"recovery"}

  # Streams
  listStreams: { given: [stream], request: GET /v1/streams }
  getStreamConfig: { given: [stream], request: GET /v1/streams/a }
  getStreamDetails: { given: [long_stream], request: GET /v1/basins/recovery/streams/a }
  createStream:
    given: [basin]
    request: POST /v1/streams {"stream":"a"}
    effect: [records]
    after_success: [GET /v1/streams]
    next: *append
  createStream/again:
    given: [stream, DELETE /v1/streams/a]
    request: POST /v1/streams {"stream":"a"}
    effect: [records]
    after_success: [GET /v1/streams]
    next: *append
  createStream/in_feed:
    given: [basin, enable_feed]
    request: POST /v1/streams {"stream":"a"}
    effect: [records, feed]
    next: *append
  ensureStream:
    given: [basin]
    request: PUT /v1/streams/a {}
    effect: [GET /v1/streams/a]
  reconfigureStream:
    given: [long_stream]
    request: PATCH /v1/streams/a {"retention_policy":{"infinite":{}}}
    effect: [GET /v1/streams/a]
  deleteStream:
    given: [stream]
    request: DELETE /v1/streams/a
    effect: [records]
    after_success: [GET /v1/streams]
    next: *append
  deleteStream/in_feed:
    given: [stream, quiet_feed]
    request: DELETE /v1/streams/a
    effect: [feed, records]
    next: *append
  deleteStream/erasing:
    given: [stream, quiet_feed]
    request: DELETE /v1/streams/a?erase=true
    after_success: [feed, records]
    next: *append

  # Records and sessions
  append: { given: [stream], request: *append, effect: [records] }
  append/chunk: { given: [stream], request: *append_chunk, effect: [records] }
  append/creating: { given: [basin], request: *append, effect: [records] }
  append/in_feed: { given: [stream, quiet_feed], request: *append, effect: [records, feed] }
  append/conditional:
    given: [stream]
    request: POST /v1/streams/a/records {"records":[{"body":"second"}],"match_seq_num":1}
    effect: [records]
    next: *append
  append/outdated_cache:
    given: [stream]
    warm_up: [append]
    meanwhile: [append]
    request: *append
    effect: [records]
  # The cached version is no longer in the manifest's ring of commit ids.
  append/old_cache:
    given: [stream]
    warm_up: [records]
    meanwhile: [140 times append, WAIT 10]
    request: *append
    effect: [GET /v1/streams/a/records/tail]
  append/own_journal:
    has_servers: true
    given: [basin, append_to_five]
    warm_up: [open_journal]
    request: *append
    effect: [records]
  append/foreign_journal: { has_servers: true, given: [basin, open_journal], request: *append, effect: [records] }
  append/session:
    given: [stream]
    request: POST /v1/streams/a/records | content-type=s2s/proto ["<large>"]
    effect: [records]
  checkTail: { given: [stream], request: GET /v1/streams/a/records/tail }
  read: { given: [long_stream], request: *read }
  read/outdated_cache: { given: [stream], warm_up: [records], meanwhile: [append_chunk], request: *read }
  read/foreign_journal: { has_servers: true, given: [basin, open_journal], request: *read }
  read/index_page:
    given: [stream, 70 times append_chunk]
    request: GET /v1/streams/a/records?seq_num=1&count=1
  read/session:
    given: [long_stream]
    request: GET /v1/streams/a/records?seq_num=0&count=5&wait=30 | content-type=s2s/proto
    concurrently: [WAIT 0.2, append]
  read/sse:
    given: [long_stream]
    request: GET /v1/streams/a/records?seq_num=0&count=5&wait=30 | accept=text/event-stream
    concurrently: [WAIT 0.2, append]
  read/long_poll:
    given: [stream]
    request: GET /v1/streams/a/records?seq_num=1&wait=30
    concurrently: [WAIT 0.2, append]

  # Events, states and erasures
  appendEvents: { given: [event_stream], request: *append_event, effect: [events] }
  appendEvents/creating: { given: [basin], request: *append_event, effect: [events] }
  appendEvents/first: { given: [stream], request: *append_event, effect: [records] }
  appendEvents/conditional:
    given: [long_event_stream]
    request: POST /v1/streams/a/events {"events":[{"id":"e7","type":"paid","tags":["order:7"]}],"condition":{"fail_if_events_match":[{"tags":["order:7"]}]}}
    effect: [events]
  readEvents:
    given: [long_event_stream]
    request: GET /v1/streams/a/events?tag=order:1
  # A saved state is only a cache, so a read may go without it.
  readEvents/state:
    given: [event_stream, save_state, append_event]
    request: *read_state
    equivalent: GET /v1/streams/a/events?tag=order:1
  readEvents/sse:
    given: [event_stream]
    request: GET /v1/streams/a/events?tag=order:1&before=2 | accept=text/event-stream
    concurrently: [WAIT 0.2, append_event]
  readEvents/long_poll:
    given: [event_stream]
    request: GET /v1/streams/a/events?after=0&wait=30
    concurrently: [WAIT 0.2, append_event]
  queryEvents:
    given: [long_event_stream]
    request: POST /v1/streams/a/events/query {"reads":[{"query":[{"tags":["order:0"]}]},{"query":[{"tags":["order:1"]}]}]}
  indexEvents:
    given: [basin, 'POST /v1/streams/a/records {"records":[{"headers":[["type","paid"]]}]}', fill_segment]
    request: PUT /v1/streams/a/index
    after_success: [events]
  saveState: { given: [event_stream, events], request: *save_state, effect: [state] }
  dropStates: { given: [event_stream, save_state], request: DELETE /v1/streams/a/state, effect: [state] }
  eraseRecords:
    given: [long_event_stream]
    request: POST /v1/streams/a/erase {"query":[{"tags":["order:0"]}]}
    effect: [events]
    next: *append_event
  eraseRecords/with_copies:
    given: [event_stream, quiet_feed, subscribe, park]
    request: POST /v1/streams/a/erase {"positions":[0]}
    after_success: [events, feed, GET /v1/basins/recovery/subscriptions/s/parked]
    next: *append_event
  eraseCopiesInBucket:
    given: [durable_stream, enable_bucket_feed, bucket_feed]
    request: POST /v1/buckets/chats/streams/$all/erase {"positions":[1]}
    effect: [bucket_feed]
    next: *append_message

  # Feeds. Enabling or removing one can have begun despite a definite error.
  getBasinFeed: { given: [stream, enable_feed], request: GET /v1/basins/recovery/feed }
  enableBasinFeed: { given: [stream], request: *enable_feed, after_success: [feed], next: *append }
  removeBasinFeed:
    given: [stream, enable_feed, subscribe_to_feed]
    request: DELETE /v1/basins/recovery/feed
    after_success: [GET /v1/basins/recovery/feed, subscription]
    next: *enable_feed
  getBucketFeed: { given: [durable_stream, enable_bucket_feed], request: GET /v1/buckets/chats/feed }
  enableBucketFeed:
    given: [durable_stream]
    request: *enable_bucket_feed
    after_success: [bucket_feed]
    next: *append_message
  removeBucketFeed:
    given: [durable_stream, enable_bucket_feed]
    request: DELETE /v1/buckets/chats/feed
    after_success: [GET /v1/buckets/chats/feed]
    next: *enable_bucket_feed
  checkTail/feed:
    given: [stream, quiet_feed]
    meanwhile: [append]
    request: GET /v1/streams/$all/records/tail
    after_success: [feed]
  checkTail/feed_with_journal:
    has_servers: true
    given: [basin, enable_feed, open_journal]
    request: GET /v1/streams/$all/records/tail
  # A page of a feed may end early, so these reads ask for only the event that the feed still lacks.
  read/feed:
    given: [stream, quiet_feed]
    meanwhile: [append_chunk]
    request: GET /v1/streams/$all/records?seq_num=2&count=1
  read/feed_long_poll:
    given: [stream, quiet_feed]
    request: GET /v1/streams/$all/records?seq_num=2&wait=30
    concurrently: [WAIT 0.2, append]
  readEvents/feed:
    given: [event_stream, quiet_feed, append_event]
    request: GET /v1/streams/$all/events?tag=order:1&after=1&before=3
  readDurableStream/feed: { given: [durable_stream, enable_bucket_feed, append_message], request: *read_bucket_feed }

  # Subscriptions of basins
  listBasinSubscriptions: { given: [event_stream, subscribe], request: GET /v1/basins/recovery/subscriptions }
  listFailingSubscriptions: { given: [event_stream, subscribe], request: GET /v1/subscriptions/failing }
  listParkedEvents: { given: [event_stream, subscribe, park], request: GET /v1/basins/recovery/subscriptions/s/parked }
  listWaitingTimers: { given: [event_stream, timer], request: GET /v1/basins/recovery/subscriptions/s/timers }
  getBasinSubscription: { given: [event_stream, subscribe], request: *get_subscription }
  createBasinSubscription:
    given: [event_stream]
    request: *subscribe
    effect: [subscription, GET /v1/basins/recovery/subscriptions]
  createBasinSubscription/feed: { given: [event_stream, quiet_feed], request: *subscribe_to_feed, effect: [subscription] }
  changeBasinSubscription:
    given: [event_stream, subscribe]
    request: &pause PATCH /v1/basins/recovery/subscriptions/s {"paused":true}
    effect: [subscription]
  changeBasinSubscription/park: { given: [event_stream, subscribe], request: *park, effect: [subscription], next: *pause }
  deleteBasinSubscription:
    given: [event_stream, subscribe]
    request: DELETE /v1/basins/recovery/subscriptions/s
    effect: [subscription, GET /v1/basins/recovery/subscriptions]
    next: *subscribe
  # The faults also hit the delivery, which may have to wait for its own lease.
  appendEvents/delivered:
    has_servers: true
    given: [event_stream, subscribe, WAIT 2]
    warm_up: [WAIT 2]
    request: *append_event
    background_secs: 25
    effect: [subscription]

  # Subscriptions of Durable Streams
  getWebhookKeys: { given: [GET /v1/stream/__ds/jwks.json], request: GET /v1/stream/__ds/jwks.json }
  listBucketSubscriptions: { given: [pull], request: GET /v1/buckets/chats/subscriptions }
  getBucketSubscription: { given: [pull], request: GET /v1/buckets/chats/subscriptions/p }
  getDurableSubscription: { given: [pull], request: *get_pull }
  createDurableSubscription: { given: [durable_stream, PUT /ds/chats/wakes], request: *create_pull, effect: [pull_status] }
  changeBucketSubscription:
    given: [pull]
    request: PATCH /v1/buckets/chats/subscriptions/p {"paused":true}
    effect: [pull_status]
  deleteBucketSubscription:
    given: [pull]
    request: DELETE /v1/buckets/chats/subscriptions/p
    effect: [pull_status]
    next: *create_pull
  deleteDurableSubscription:
    given: [pull]
    request: DELETE /v1/stream/__ds/subscriptions/p
    effect: [pull_status]
    next: *create_pull
  addSubscriptionStreams: { given: [pull, PUT /ds/chats/b], request: *add_stream, effect: [pull_status] }
  removeSubscriptionStream:
    given: [pull, PUT /ds/chats/b, add_stream]
    request: DELETE /v1/stream/__ds/subscriptions/p/streams/chats%2Fb
    effect: [pull_status]
  claimWake:
    given: [pull]
    request: *claim
    after_success: [pull_status]
    blocked_secs: 30
    next: &ack POST /v1/stream/__ds/subscriptions/p/ack | authorization=Bearer <token> {"wake_id":"<wake_id>","generation":<generation>,"acks":[{"stream":"chats/a","offset":"0000000000000002"}],"done":true}
  ackWake: { given: [pull, claim], request: *ack, effect: [pull_status], next: *append_message }
  callbackWake:
    given: [pull, claim]
    request: POST /v1/stream/__ds/subscriptions/p/callback | authorization=Bearer <token> {"wake_id":"<wake_id>","generation":<generation>,"acks":[{"stream":"chats/a","offset":"0000000000000002"}]}
    effect: [pull_status]
  releaseWake:
    given: [pull, claim]
    request: POST /v1/stream/__ds/subscriptions/p/release | authorization=Bearer <token> {"wake_id":"<wake_id>","generation":<generation>}
    effect: [claim]
    next: *claim

  # Access
  listAccessTokens: { given: [issue_token], request: GET /v1/access-tokens }
  issueAccessToken:
    given: [stream]
    request: *issue_token
    effect: [GET /v1/access-tokens]
    after_success: [use_token]
    next: POST /v1/access-tokens {"id":"other","scope":{"ops":["list-basins"]}}
  revokeAccessToken:
    given: [stream, issue_token]
    request: DELETE /v1/access-tokens/web
    effect: [GET /v1/access-tokens, use_token]
    next: GET /v1/access-tokens
  checkTail/token: { given: [stream, issue_token], meanwhile: [WAIT 70], request: *use_token }
  createLink:
    given: [stream, issue_token]
    request: POST /v1/links | authorization=Bearer <access_token> {"basin":"recovery","stream":"a"}

  # Metrics and readiness
  ready: { request: GET /ready }
  accountMetrics:
    has_servers: true
    given: [usage]
    request: GET /v1/metrics?set=active-basins&start=1789990000&end=1790000130
  basinMetrics:
    has_servers: true
    given: [usage]
    request: GET /v1/metrics/recovery?set=append-ops&interval=hour&start=1789990000&end=1790000130
  streamMetrics:
    given: [long_stream, WAIT 130]
    request: GET /v1/metrics/recovery/a?set=storage&start=1790000000&end=1790000100

  # Buckets of Durable Streams
  listBuckets: { given: [bucket], request: GET /v1/buckets }
  getBucket: { given: [durable_stream], request: GET /ds/chats }
  getBucketProtection: { given: [bucket], request: GET /v1/buckets/chats/protection }
  createBucket: { request: PUT /ds/chats, effect: [GET /ds/chats], next: *create_durable }
  deleteBucket: { given: [bucket], request: DELETE /ds/chats, effect: [GET /ds/chats], next: PUT /ds/chats }
  setBucketProtection:
    given: [bucket]
    request: PUT /v1/buckets/chats/protection {"protected":true}
    effect: [GET /v1/buckets/chats/protection]

  # Durable Streams. An interrupted creation blocks the name for twice the append timeout.
  listDurableStreams: { given: [durable_stream], request: GET /ds/chats/streams }
  describeDurableStream: { given: [durable_stream], request: HEAD /ds/chats/a }
  getDurableStreamDetails: { given: [durable_stream], request: GET /v1/buckets/chats/streams/a }
  readDurableStreamRecords:
    given: [long_durable_stream]
    request: GET /v1/buckets/chats/streams/a/records?seq_num=0
  createDurableStream:
    given: [bucket]
    request: *create_durable
    effect: [messages, GET /ds/chats/streams]
    next: *append_message
  createDurableStream/large:
    given: [bucket]
    request: PUT /ds/chats/a ["<large>","<large>"]
    effect: [messages]
    blocked_secs: 9
    next: *append_message
  createDurableStream/fork:
    given: [long_durable_stream]
    request: &fork PUT /ds/chats/b | stream-forked-from=/ds/chats/a
    effect: [GET /ds/chats/b]
    blocked_secs: 9
    next: POST /ds/chats/b ["more"]
  appendToDurableStream: { given: [durable_stream], request: *append_message, effect: [messages] }
  appendToDurableStream/producer:
    given: [durable_stream]
    request: POST /ds/chats/a | producer-id=p | producer-epoch=0 | producer-seq=0 ["<large>"]
    effect: [messages]
    next: POST /ds/chats/a | producer-id=p | producer-epoch=0 | producer-seq=1 ["more"]
  readDurableStream: { given: [long_durable_stream], request: *read_messages }
  readDurableStream/renewing:
    given: [bucket, PUT /ds/chats/a | stream-ttl=3600, append_message, WAIT 1800]
    request: *read_messages
  readDurableStream/long_poll:
    given: [durable_stream]
    request: GET /ds/chats/a?offset=0000000000000001&live=long-poll
    concurrently: [WAIT 0.2, append_message]
  readDurableStream/sse:
    given: [long_durable_stream]
    request: GET /ds/chats/a?offset=-1&live=sse
    concurrently: [WAIT 0.2, append_message, POST /ds/chats/a | stream-closed=true]
  deleteDurableStream: { given: [durable_stream], request: DELETE /ds/chats/a, effect: [messages], next: *create_durable }
  deleteDurableStream/fork:
    given: [durable_stream, *fork]
    request: DELETE /ds/chats/b
    effect: [GET /ds/chats/b]
    next: *fork
  putSnapshot: { given: [durable_stream], request: *put_snapshot, effect: [GET /ds/chats/a/bootstrap], next: *append_message }
  getLatestSnapshot: { given: [durable_stream, snapshot], request: GET /ds/chats/a/snapshot }
  getSnapshot: { given: [durable_stream, snapshot], request: GET /ds/chats/a/snapshot/0000000000000001 }
  deleteSnapshot: { given: [durable_stream, snapshot], request: DELETE /ds/chats/a/snapshot/0000000000000001 => 409 }
  bootstrap: { given: [long_durable_stream, snapshot], request: GET /ds/chats/a/bootstrap }
  createStreamAtPath:
    request: PUT /v1/stream/chats/a ["first"]
    effect: [HEAD /ds/chats/a]
    next: *append_message
  appendAtPath:
    given: [durable_stream]
    request: POST /v1/stream/chats/a ["more"]
    effect: [messages]
  readAtPath: { given: [durable_stream], request: GET /v1/stream/chats/a }
  describeAtPath: { given: [durable_stream], request: HEAD /v1/stream/chats/a }
  deleteAtPath: { given: [durable_stream], request: DELETE /v1/stream/chats/a, effect: [messages], next: *create_durable }

-- Stored by the release 5930cde. Do not edit.
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE idem_inbox (
  id           integer PRIMARY KEY AUTOINCREMENT,
  version      bigint NOT NULL,
  queue        text NOT NULL,
  handler      text NOT NULL,
  message_id   text NOT NULL,
  topic        text NOT NULL,
  lane         bigint,
  is_fresh     bigint NOT NULL,
  is_redelivered bigint NOT NULL,
  state        text NOT NULL,
  attempt      bigint NOT NULL,
  owner        bigint NOT NULL DEFAULT 0,
  due_at       bigint,
  sent_at      bigint NOT NULL,
  waits_from   bigint NOT NULL,
  size         bigint NOT NULL,
  error        text,
  headers      blob NOT NULL,
  payload      blob NOT NULL
);
INSERT INTO idem_inbox VALUES(2,1,'payments','','bank:evt_2','bank:paid',NULL,1,0,'ready',1,0,1799547732628,1799547732628,1799547732628,127,NULL,X'31303a6d6573736167652d696431303a62616e6b3a6576745f3231303a6576656e742d6e616d65393a62616e6b3a7061696431323a636f6e74656e742d7479706532343a6170706c69636174696f6e2f6f637465742d73747265616d31343a636f7272656c6174696f6e2d696431303a62616e6b3a6576745f32',X'6576745f32');
CREATE TABLE idem_history (
  id           integer PRIMARY KEY AUTOINCREMENT,
  version      bigint NOT NULL,
  acted_at     bigint NOT NULL,
  actor        text NOT NULL,
  action       text NOT NULL,
  consumer     text,
  message_id   text,
  business_key text,
  letter       bigint,
  effect_key   text,
  previous_state text,
  replaced     blob,
  replacement  blob
);
INSERT INTO idem_history VALUES(1,1,1799547732627,'ops','accept','orders:7b4f1b8aac5a',NULL,NULL,NULL,NULL,NULL,NULL,NULL);
CREATE TABLE processed_messages (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  version      integer, -- of `version`
  fingerprint  blob,    -- of `fingerprint`
  result       text,    -- of `replay`
  PRIMARY KEY (consumer, message_id)
) WITHOUT ROWID;
INSERT INTO processed_messages VALUES('credits','bank:evt_1','2027-01-10 02:22:12.602',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('shipments','order_1','2027-01-10 02:22:12.599',NULL,NULL,NULL);
CREATE TABLE idem_attempts (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  version      text NOT NULL,
  failures     bigint NOT NULL DEFAULT 0,
  crashes      bigint NOT NULL DEFAULT 0,
  run          bigint,
  first_at     bigint NOT NULL,
  last_at      bigint NOT NULL,
  PRIMARY KEY (consumer, message_id, version)
);
CREATE TABLE idem_dead_letters (
  id           integer PRIMARY KEY AUTOINCREMENT,
  consumer     text NOT NULL,
  message_id   text,
  business_key text,
  version      bigint,
  is_gapless   bigint NOT NULL DEFAULT 0,
  state        text NOT NULL,
  revision     bigint NOT NULL DEFAULT 0,
  attempts     bigint NOT NULL DEFAULT 0,
  crashes      bigint NOT NULL DEFAULT 0,
  rate         bigint,
  first_at     bigint NOT NULL,
  last_at      bigint NOT NULL,
  error_group  text NOT NULL,
  error        blob,
  headers      blob,
  payload      blob,
  corrected    blob
);
CREATE TABLE idem_leases (
  name         text NOT NULL,
  owner        bigint NOT NULL,
  token        bigint NOT NULL,
  ends_at      bigint NOT NULL,
  PRIMARY KEY (name)
);
CREATE TABLE idem_effects (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  effect       text NOT NULL,
  day          bigint,
  state        text NOT NULL,
  generation   bigint NOT NULL DEFAULT 0,
  effect_key   text NOT NULL,
  owner        bigint NOT NULL DEFAULT 0,
  token        bigint NOT NULL DEFAULT 0,
  ends_at      bigint NOT NULL,
  age          bigint NOT NULL DEFAULT 0,
  seen_at      bigint NOT NULL,
  max_age      bigint,
  first_at     bigint NOT NULL,
  applied      bigint NOT NULL DEFAULT 0,
  fingerprint  text,
  request      text,
  result       text,
  error        text,
  PRIMARY KEY (consumer, message_id, effect)
);
INSERT INTO idem_effects VALUES('charges','ann|k1','charge',NULL,'started',0,'6CQXCAY8RSGXJAQNT66EE25YP3',0,1,1799547752631,0,1799547732631,3153596400000,1799547732631,0,'client:49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1 request:2638112162a5eb1f81cbe82af47497500318fd1926119352252c25e4fae1f7db 016a1d5c543094759a22ed51411e28f497f0e8a4ff91dc8d62c0ee21560394','null',NULL,'no answer');
CREATE TABLE idem_jobs (
  id           integer PRIMARY KEY AUTOINCREMENT,
  version      bigint NOT NULL,
  action       text NOT NULL,
  rate         bigint,
  names_one    bigint NOT NULL,
  vanished     bigint NOT NULL,
  actor        text NOT NULL,
  state        text NOT NULL,
  run          bigint NOT NULL DEFAULT 0,
  started_at   bigint NOT NULL,
  seen_at      bigint NOT NULL,
  stopped_by   text,
  error        text
);
CREATE TABLE idem_job_letters (
  job          bigint NOT NULL,
  letter       bigint NOT NULL,
  version      bigint,
  state        text NOT NULL,
  last_at      bigint NOT NULL,
  stamp        text NOT NULL,
  outcome      text NOT NULL,
  PRIMARY KEY (job, letter)
);
CREATE TABLE idem_errors (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  version      text NOT NULL,
  received_id  text,
  failed_at    bigint NOT NULL,
  due_at       bigint NOT NULL,
  error        blob NOT NULL,
  PRIMARY KEY (consumer, message_id, version)
);
CREATE TABLE idem_processes (
  id           bigint NOT NULL,
  version      bigint NOT NULL,
  service      text NOT NULL,
  state        text NOT NULL,
  started_at   bigint NOT NULL,
  seen_at      bigint NOT NULL,
  routes_hash  bigint NOT NULL,
  routes       text NOT NULL,
  report       text NOT NULL,
  PRIMARY KEY (id)
);
INSERT INTO idem_processes VALUES(463800630003180200,1,'shop','stopped',1799547732589,1799547732606,8000968516099806676,'[{"name":"payments","queue":"idem_inbox payments","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"credits","function":"released_service::sqlite::guarded::credit","patterns":["bank:paid"]}],"program":"released_service-8e0f3ea0313a2759"},{"name":"orders","queue":"in_memory","has_inbox":false,"reading":"None AnyName","handlers":[{"consumer":"shipments","function":"released_service::sqlite::guarded::ship","patterns":["order"]}],"program":"released_service-8e0f3ea0313a2759"}]','{"host":"vm","pid":31257,"program":"released_service-8e0f3ea0313a2759","unrouted":["books","charges","mails"],"version":"routes 3695d4","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer payments","stall":null,"wait":null,"loss":null},{"name":"consumer orders","stall":null,"wait":null,"loss":null},{"name":"inbox of payments","stall":null,"wait":null,"loss":null},{"name":"webhooks","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"payments","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0},{"consumer":"orders","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0}],"webhooks":[{"route":"/bank","inbox":"payments","sender":"bank","requests":[{"outcome":"accepted","count":1,"seconds":0}]}],"handlers":[{"handler":"credits","settings":{"key":"id","retain":"forever"},"minutes":[{"t":29992462,"n":1,"m":1472,"p":1472}]},{"handler":"shipments","settings":{"key":"id","retain":"forever"},"minutes":[{"t":29992462,"n":1,"m":6400,"p":6400}]}],"senders":{"payments":["bank"]}}');
CREATE TABLE idem_pauses (
  service      text NOT NULL,
  consumer     text NOT NULL,
  queue        text NOT NULL,
  handler      text NOT NULL,
  version      bigint NOT NULL,
  paused_at    bigint NOT NULL,
  actor        text NOT NULL,
  reason       text NOT NULL,
  PRIMARY KEY (service, consumer, queue, handler)
);
CREATE TABLE idem_declarations (
  consumer     text NOT NULL,
  version      bigint NOT NULL,
  revision     bigint NOT NULL,
  retain       bigint,
  business_retain bigint,
  letter_retain bigint,
  record       text NOT NULL,
  PRIMARY KEY (consumer)
);
INSERT INTO idem_declarations VALUES('',1,3,NULL,NULL,NULL,'{"owner":null,"entries":[],"shortening":null,"shortened":null,"senders":[{"namespace":"shop","inbox":"payments","current":["bank"],"former":[]}]}');
INSERT INTO idem_declarations VALUES('books',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('charges',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('credits',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"payments","queue":"idem_inbox payments"},"id":"event","switch":null,"envelope":null,"patterns":["bank:paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"ec94b3802c348bbd","senders":["bank"]}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('mails',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('shipments',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"orders","queue":"in_memory"},"id":"producer","switch":null,"envelope":null,"patterns":["order"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547732583,"processes":[463800630003180200],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
CREATE TABLE idem_changes (
  name         text NOT NULL,
  description  text NOT NULL,
  seen_at      bigint NOT NULL,
  accepted_at  bigint,
  accepted_by  text,
  PRIMARY KEY (name)
);
INSERT INTO idem_changes VALUES('orders:7b4f1b8aac5a','the consumer `orders` has another `Id`, so a message that is delivered again could get another key, and take effect twice. Before: released_service::sqlite::guarded::ship(key = MessageId) on `order` from `orders` (in_memory, id producer). After: released_service::sqlite::guarded::ship(key = MessageId) on `order` from `orders` (in_memory, id field:/id)',1799547732619,1799547732626,'ops');
CREATE TABLE idem_format (version integer NOT NULL PRIMARY KEY);
INSERT INTO idem_format VALUES(3);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('idem_inbox',2);
INSERT INTO sqlite_sequence VALUES('idem_history',1);
CREATE INDEX idem_inbox_due ON idem_inbox (queue, handler, due_at, id);
CREATE INDEX idem_inbox_lane ON idem_inbox (lane, is_fresh, id);
CREATE INDEX idem_inbox_message ON idem_inbox (message_id);
CREATE INDEX idem_history_at ON idem_history (acted_at);
CREATE INDEX idem_history_message ON idem_history (message_id);
CREATE INDEX idem_history_business ON idem_history (business_key);
CREATE INDEX idem_history_letter ON idem_history (letter);
CREATE INDEX processed_messages_processed_at ON processed_messages (consumer, processed_at);
CREATE INDEX idem_dead_letters_state ON idem_dead_letters (consumer, state, id);
CREATE INDEX idem_dead_letters_group ON idem_dead_letters (consumer, error_group);
CREATE INDEX idem_dead_letters_message ON idem_dead_letters (consumer, message_id, version);
CREATE INDEX idem_effects_key ON idem_effects (effect_key);
CREATE INDEX idem_effects_applied ON idem_effects (applied, consumer, seen_at);
CREATE INDEX idem_job_letters_letter ON idem_job_letters (letter);
CREATE INDEX idem_errors_received ON idem_errors (received_id);
COMMIT;

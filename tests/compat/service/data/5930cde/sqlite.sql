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
INSERT INTO idem_inbox VALUES(6,1,'billing','mails','failed','paid',4847368649662398728,1,1,'failed',2,0,1799551334101,1799547734052,1799547734052,298,'the mailbox is full',X'31303a6d6573736167652d6964363a6661696c656431303a6576656e742d6e616d65343a70616964393a6576656e742d6b6579333a626f6231323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964363a6661696c6564383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d6964363a6661696c656432303a6964656d2d6f726967696e2d706f736974696f6e313a3231353a6964656d2d6f726967696e2d6b6579333a626f6231373a6964656d2d6f726967696e2d746f706963343a7061696431363a6964656d2d6f726967696e2d74696d6532303a313739393534373733342e303532303030303030373a6964656d2d6964363a6661696c6564',X'22313220e282ac22');
INSERT INTO idem_inbox VALUES(7,1,'billing','mails','behind','paid',4847368649662398728,1,0,'behind',1,0,NULL,1799547734053,1799547734053,298,NULL,X'31303a6d6573736167652d6964363a626568696e6431303a6576656e742d6e616d65343a70616964393a6576656e742d6b6579333a626f6231323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964363a626568696e64383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d6964363a626568696e6432303a6964656d2d6f726967696e2d706f736974696f6e313a3331353a6964656d2d6f726967696e2d6b6579333a626f6231373a6964656d2d6f726967696e2d746f706963343a7061696431363a6964656d2d6f726967696e2d74696d6532303a313739393534373733342e303533303030303030373a6964656d2d6964363a626568696e64',X'22313220e282ac22');
INSERT INTO idem_inbox VALUES(8,1,'billing','','ready','booked',7551311758622630669,1,0,'ready',1,0,1799547734179,1799547734179,1799547734179,140,NULL,X'31303a6d6573736167652d6964353a726561647931303a6576656e742d6e616d65363a626f6f6b6564393a6576656e742d6b6579343a6572696e31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964353a7265616479383a6964656d2d6a6f62343a74727565',X'22313220e282ac22');
INSERT INTO idem_inbox VALUES(9,1,'billing','','delayed','booked',NULL,1,0,'delayed',1,0,6307200000000,6307200000000,6307200000000,176,NULL,X'31303a6d6573736167652d6964373a64656c6179656431303a6576656e742d6e616d65363a626f6f6b6564393a6576656e742d6b6579353a6672616e6b31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d6964373a64656c61796564383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353437373334313830',X'22313220e282ac22');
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
INSERT INTO idem_history VALUES(1,1,1799547734170,'ops','pause','mails',NULL,NULL,NULL,NULL,NULL,X'',X'61206e65772070726f7669646572');
INSERT INTO idem_history VALUES(2,1,1799547734175,'ops','drop','books','poison-dropped',NULL,1,NULL,'dead',NULL,NULL);
CREATE TABLE processed_messages (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  version      integer, -- of `version`
  fingerprint  blob,    -- of `fingerprint`
  result       text,    -- of `replay`
  PRIMARY KEY (consumer, message_id)
) WITHOUT ROWID;
INSERT INTO processed_messages VALUES('books','behind','2027-01-10 02:22:14.112',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('books','done','2027-01-10 02:22:14.094',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('books','failed','2027-01-10 02:22:14.097',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('books','poison-dropped','2027-01-10 02:22:14.175',NULL,NULL,'!:discarded:1:1799547734105');
INSERT INTO processed_messages VALUES('books','poison-replayed','2027-01-10 02:22:14.118',9223372036854775807,NULL,'!:given_up:1:1799547734117');
INSERT INTO processed_messages VALUES('mails','done','2027-01-10 02:22:14.096',NULL,NULL,NULL);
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
INSERT INTO idem_attempts VALUES('mails','failed','-',1,0,NULL,1799547734098,1799547734098);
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
INSERT INTO idem_dead_letters VALUES(2,'books','poison-replayed',NULL,NULL,0,'dead',0,1,0,NULL,1799547734117,1799547734117,'ee44e058b4',X'6e6f2073756368206163636f756e74',X'31303a6d6573736167652d696431353a706f69736f6e2d7265706c6179656431303a6576656e742d6e616d65363a626f6f6b6564393a6576656e742d6b6579343a6461766531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431353a706f69736f6e2d7265706c61796564383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431353a706f69736f6e2d7265706c6179656432303a6964656d2d6f726967696e2d706f736974696f6e313a3531353a6964656d2d6f726967696e2d6b6579343a6461766531373a6964656d2d6f726967696e2d746f706963363a626f6f6b656431363a6964656d2d6f726967696e2d74696d6532303a313739393534373733342e303535303030303030373a6964656d2d696431353a706f69736f6e2d7265706c6179656431363a6964656d2d6f726967696e2d6c6f6f70373a62696c6c696e6731393a6964656d2d6f726967696e2d68616e646c6572343a626f6f6b',X'22313220e282ac22',NULL);
CREATE TABLE idem_leases (
  name         text NOT NULL,
  owner        bigint NOT NULL,
  token        bigint NOT NULL,
  ends_at      bigint NOT NULL,
  PRIMARY KEY (name)
);
INSERT INTO idem_leases VALUES('schedule billing new-year 0 0 1 1 *',0,1577836800000,1799547734089);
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
INSERT INTO idem_jobs VALUES(1,1,'drop',NULL,0,0,'ops','applied',1,1799547734172,1799547734174,NULL,NULL);
INSERT INTO idem_jobs VALUES(2,1,'replay',NULL,0,0,'ops','running',0,1799547734178,1799547734178,NULL,NULL);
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
INSERT INTO idem_job_letters VALUES(1,1,NULL,'dead',1799547734106,'411296fc5c5191d1','done');
INSERT INTO idem_job_letters VALUES(2,2,NULL,'dead',1799547734117,'f8b4a9a53a55692b','pending');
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
INSERT INTO idem_errors VALUES('mails','failed','-','failed',1799547734099,1799551334099,X'746865206d61696c626f782069732066756c6c');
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
INSERT INTO idem_processes VALUES(5765529552194489227,1,'shop','stopped',1799547734082,1799547734166,7638561722616136011,'[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"books","function":"released_service::sqlite::program::book","patterns":["paid","booked","new-year"]},{"consumer":"mails","function":"released_service::sqlite::program::mail","patterns":["paid"]}],"program":"released_service-8e0f3ea0313a2759"}]','{"host":"vm","pid":31257,"program":"released_service-8e0f3ea0313a2759","unrouted":["charges","credits","shipments"],"version":"routes 6e414b","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"schedule new-year 0 0 1 1 *","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":4,"failed":3}],"handlers":[{"handler":"books","settings":{"attempts":"5","key":"id","retain":"forever"},"minutes":[{"t":29992462,"n":5,"f":2,"m":3712,"p":6400}],"errors":[{"message_id":"poison-dropped","at":1799547734109,"error":"no such account"},{"message_id":"poison-replayed","at":1799547734118,"error":"no such account"}]},{"handler":"mails","settings":{"attempts":"5","key":"id","retain":"forever"},"minutes":[{"t":29992462,"n":2,"f":1,"m":864,"p":2688}],"errors":[{"message_id":"failed","at":1799547734100,"error":"the mailbox is full"}]}],"schedules":[{"kind":"new-year","cron":"0 0 1 1 *","last":null,"next":1830297600000}],"senders":{}}');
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
INSERT INTO idem_pauses VALUES('shop','billing','idem_inbox billing','mails',2,1799547734170,'ops','a new provider');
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
INSERT INTO idem_declarations VALUES('',1,1,NULL,NULL,NULL,'{"owner":null,"entries":[],"shortening":null,"shortened":null,"starts":[{"process":5765529552194489227,"at":1799547734076,"role":{"program":"released_service-8e0f3ea0313a2759","routed":[["books",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["mails",{"service":"shop","name":"billing","queue":"idem_inbox billing"}]],"unrouted":["charges","credits","shipments"]}}]}');
INSERT INTO idem_declarations VALUES('books',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["booked","new-year","paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"4b43212d8de71d6d","senders":[]}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('charges',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('credits',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('mails',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"dda2d4317fe590d3","senders":[]}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('shipments',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547734076,"processes":[5765529552194489227],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
CREATE TABLE idem_changes (
  name         text NOT NULL,
  description  text NOT NULL,
  seen_at      bigint NOT NULL,
  accepted_at  bigint,
  accepted_by  text,
  PRIMARY KEY (name)
);
CREATE TABLE idem_format (version integer NOT NULL PRIMARY KEY);
INSERT INTO idem_format VALUES(3);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('idem_inbox',9);
INSERT INTO sqlite_sequence VALUES('idem_dead_letters',2);
INSERT INTO sqlite_sequence VALUES('idem_history',2);
INSERT INTO sqlite_sequence VALUES('idem_jobs',2);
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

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
INSERT INTO idem_inbox VALUES(3,1,'billing','','retried/timer','end',1800700904466625137,1,0,'behind',1,0,-1,1799565956959,1799565956959,196,'waits for `payments`, which has an earlier message of its key',X'31303a6d6573736167652d696431333a726574726965642f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393536393630',X'22726574726965642f74696d657222');
INSERT INTO idem_inbox VALUES(5,1,'billing','','missing/timer','end',3366119741441661667,2,0,'behind',1,0,-1,1799565956977,1799565956977,196,'waits for `payments`, which has an earlier message of its key',X'31303a6d6573736167652d696431333a6d697373696e672f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a6d697373696e6731323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6d697373696e672f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393536393736',X'226d697373696e672f74696d657222');
INSERT INTO idem_inbox VALUES(8,1,'billing','','paused/timer','end',5364527523915256471,1,0,'behind',1,0,-1,1799565957002,1799565957002,192,'waits for `payments`, which has an earlier message of its key',X'31303a6d6573736167652d696431323a7061757365642f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a7061757365642f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393537303031',X'227061757365642f74696d657222');
INSERT INTO idem_inbox VALUES(9,1,'billing','','retried/after','end',1800700904466625137,1,0,'ready',1,0,NULL,1799565957010,1799565957010,165,NULL,X'31303a6d6573736167652d696431333a726574726965642f616674657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f6166746572383a6964656d2d6a6f62343a74727565',X'22726574726965642f616674657222');
INSERT INTO idem_inbox VALUES(10,1,'billing','payments','missing/first','pay',5213611142685726813,1,1,'missing_row',2,0,1799565959072,1799565956969,1799565956969,343,'no rows returned by a query that expected to return at least one row',X'31303a6d6573736167652d696431333a6d697373696e672f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6d697373696e6731323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6d697373696e672f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a6d697373696e672f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3431353a6964656d2d6f726967696e2d6b6579373a6d697373696e6731373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393639303030303030373a6964656d2d696431333a6d697373696e672f6669727374',X'226d697373696e672f666972737422');
INSERT INTO idem_inbox VALUES(11,1,'billing','payments','retried/first','pay',2988547464592529560,1,1,'failed',2,0,1799569557141,1799565956951,1799565956951,343,'not yet',X'31303a6d6573736167652d696431333a726574726965642f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a726574726965642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3231353a6964656d2d6f726967696e2d6b6579373a7265747269656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393531303030303030373a6964656d2d696431333a726574726965642f6669727374',X'22726574726965642f666972737422');
INSERT INTO idem_inbox VALUES(12,1,'billing','reminders','paused/first','remind',7170268300429209286,1,0,'ready',1,0,1799565957143,1799565956984,1799565956984,342,NULL,X'31303a6d6573736167652d696431323a7061757365642f666972737431303a6576656e742d6e616d65363a72656d696e64393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a7061757365642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431323a7061757365642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3631353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963363a72656d696e6431363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393834303030303030373a6964656d2d696431323a7061757365642f6669727374',X'227061757365642f666972737422');
INSERT INTO idem_inbox VALUES(13,1,'billing','payments','paused/second','pay',5422977685751951766,0,0,'behind',1,0,1799565958166,1799565956992,1799565956992,341,'waits for `reminders`, which has an earlier message of its key',X'31303a6d6573736167652d696431333a7061757365642f7365636f6e6431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a7061757365642f7365636f6e64383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a7061757365642f7365636f6e6432303a6964656d2d6f726967696e2d706f736974696f6e313a3731353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393932303030303030373a6964656d2d696431333a7061757365642f7365636f6e64',X'227061757365642f7365636f6e6422');
INSERT INTO idem_inbox VALUES(14,1,'billing','','leased/first','pay',1785719140839380320,0,0,'ready',1,2985921168000417903,1799565958239,1799565957221,1799565957221,161,NULL,X'31303a6d6573736167652d696431323a6c65617365642f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579363a6c656173656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a6c65617365642f6669727374383a6964656d2d6a6f62343a74727565',X'226c65617365642f666972737422');
INSERT INTO idem_inbox VALUES(15,1,'billing','','leased/second','end',1785719140839380320,1,0,'ready',1,0,NULL,1799565957230,1799565957230,164,NULL,X'31303a6d6573736167652d696431333a6c65617365642f7365636f6e6431303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579363a6c656173656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6c65617365642f7365636f6e64383a6964656d2d6a6f62343a74727565',X'226c65617365642f7365636f6e6422');
INSERT INTO idem_inbox VALUES(16,1,'billing','','overdue/timer','end',NULL,1,0,'delayed',1,0,1799565958241,1799565958241,1799565958241,196,NULL,X'31303a6d6573736167652d696431333a6f7665726475652f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6f7665726475652f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393537323430',X'226f7665726475652f74696d657222');
INSERT INTO idem_inbox VALUES(17,1,'billing','','overdue/first','pay',6178874374792215831,1,0,'ready',1,0,1799565957248,1799565957248,1799565957248,165,NULL,X'31303a6d6573736167652d696431333a6f7665726475652f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6f7665726475652f6669727374383a6964656d2d6a6f62343a74727565',X'226f7665726475652f666972737422');
INSERT INTO idem_inbox VALUES(18,1,'billing','','overdue/second','pay',6178874374792215831,1,0,'ready',1,0,1799565957258,1799565957258,1799565957258,168,NULL,X'31303a6d6573736167652d696431343a6f7665726475652f7365636f6e6431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431343a6f7665726475652f7365636f6e64383a6964656d2d6a6f62343a74727565',X'226f7665726475652f7365636f6e6422');
INSERT INTO idem_inbox VALUES(19,1,'billing','','overdue/after','pay',6178874374792215831,1,0,'ready',1,0,1799565958268,1799565958268,1799565958268,165,NULL,X'31303a6d6573736167652d696431333a6f7665726475652f616674657231303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6f76657264756531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6f7665726475652f6166746572383a6964656d2d6a6f62343a74727565',X'226f7665726475652f616674657222');
INSERT INTO idem_inbox VALUES(20,1,'billing','','future/timer','end',NULL,1,0,'delayed',1,0,4953165958276,4953165958276,4953165958276,192,NULL,X'31303a6d6573736167652d696431323a6675747572652f74696d657231303a6576656e742d6e616d65333a656e64393a6576656e742d6b6579363a66757475726531323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a6675747572652f74696d6572383a6964656d2d6a6f62343a7472756531323a6964656d2d73656e742d617431333a31373939353635393538323736',X'226675747572652f74696d657222');
INSERT INTO idem_inbox VALUES(21,1,'billing','payments','rerun/paid','pay',453377210967067325,1,0,'ready',1,0,1799565958294,1799565958294,1799565958294,565,NULL,X'31303a6d6573736167652d696431303a726572756e2f7061696431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579353a726572756e31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431303a726572756e2f70616964383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431303a726572756e2f7061696432303a6964656d2d6f726967696e2d706f736974696f6e313a3131353a6964656d2d6f726967696e2d6b6579353a726572756e31373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e383131303030303030373a6964656d2d696431303a726572756e2f7061696431373a6964656d2d6f726967696e2d726572756e3231373a7b2268616e646c6572223a227061796d656e7473222c22646967657374223a223764636566386533643134613731356161366261316232613530356233666434222c227175657565645f6174223a313739393536353935383239342c2266697273745f72756e5f6174223a313739393536353935363839322c226561726c6965725f726572756e5f6174223a6e756c6c2c22636c61696d73223a5b7b226b6579223a22726572756e2f70616964222c22646179223a6e756c6c2c2270726f6365737365645f6174223a313739393536353935363839327d5d7d',X'22726572756e2f7061696422');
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
INSERT INTO idem_history VALUES(1,1,1799565956949,'ops','pause','reminders',NULL,NULL,NULL,NULL,NULL,X'',X'');
INSERT INTO idem_history VALUES(2,1,1799565958294,'ops','rerun','payments','rerun/paid',NULL,NULL,NULL,NULL,NULL,NULL);
CREATE TABLE processed_messages (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  version      integer, -- of `version`
  fingerprint  blob,    -- of `fingerprint`
  result       text,    -- of `replay`
  PRIMARY KEY (consumer, message_id)
) WITHOUT ROWID;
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
INSERT INTO idem_attempts VALUES('payments','retried/first','-',1,0,NULL,1799565957129,1799565957129);
INSERT INTO idem_attempts VALUES('payments','missing/first','-',1,0,NULL,1799565957130,1799565957130);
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
INSERT INTO idem_leases VALUES('outbox range 0',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 1',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 2',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 3',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 4',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 5',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 6',1531883340903750749,4,1799565957218);
INSERT INTO idem_leases VALUES('outbox range 7',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 8',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 9',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 10',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 11',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 12',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 13',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 14',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox range 15',1531883340903750749,4,1799565957219);
INSERT INTO idem_leases VALUES('outbox relay 1531883340903750749',1531883340903750749,1,1799565957219);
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
INSERT INTO idem_errors VALUES('payments','missing/first','-','missing/first',1799565957131,1799565959067,X'6e6f20726f77732072657475726e65642062792061207175657279207468617420657870656374656420746f2072657475726e206174206c65617374206f6e6520726f77');
INSERT INTO idem_errors VALUES('payments','retried/first','-','retried/first',1799565957131,1799569557131,X'6e6f7420796574');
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
INSERT INTO idem_processes VALUES(1427801460426029283,1,'shop','stopped',1799565956876,1799565956935,5244441275696540734,'[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"payments","function":"released_service::sqlite::backlog::pay","patterns":["pay"]},{"consumer":"endings","function":"released_service::sqlite::backlog::end","patterns":["end"]},{"consumer":"reminders","function":"released_service::sqlite::backlog::remind","patterns":["remind"]}],"program":"released_service-a0134072f3abcd58"}]','{"host":"vm","pid":26266,"program":"released_service-a0134072f3abcd58","unrouted":["books","charges","credits","mails","shipments"],"version":"routes 49ec3e","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"relay","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0}],"handlers":[{"handler":"payments","settings":{"attempts":"1000","key":"id","retain":"forever"},"minutes":[{"t":29992765,"n":1,"m":7936,"p":7936}]},{"handler":"endings","settings":{"attempts":"5","key":"id","retain":"forever"}},{"handler":"reminders","settings":{"attempts":"5","key":"id","retain":"forever"}}],"senders":{}}');
INSERT INTO idem_processes VALUES(793498725713354342,1,'shop','stopped',1799565957093,1799565957204,5244441275696540734,'[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"payments","function":"released_service::sqlite::backlog::pay","patterns":["pay"]},{"consumer":"endings","function":"released_service::sqlite::backlog::end","patterns":["end"]},{"consumer":"reminders","function":"released_service::sqlite::backlog::remind","patterns":["remind"]}],"program":"released_service-a0134072f3abcd58"}]','{"host":"vm","pid":26266,"program":"released_service-a0134072f3abcd58","unrouted":["books","charges","credits","mails","shipments"],"version":"routes 49ec3e","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"relay","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":0,"failed":2}],"handlers":[{"handler":"payments","settings":{"attempts":"1000","key":"id","retain":"forever"},"minutes":[{"t":29992765,"n":2,"f":2,"m":10752,"p":12800}],"errors":[{"message_id":"missing/first","at":1799565957132,"error":"no rows returned by a query that expected to return at least one row"},{"message_id":"retried/first","at":1799565957135,"error":"not yet"}]},{"handler":"endings","settings":{"attempts":"5","key":"id","retain":"forever"}},{"handler":"reminders","settings":{"attempts":"5","key":"id","retain":"forever"}}],"routes_since":{"secs_since_epoch":1799565956,"nanos_since_epoch":876000000},"program_since":{"secs_since_epoch":1799565956,"nanos_since_epoch":876000000},"senders":{}}');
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
INSERT INTO idem_pauses VALUES('shop','billing','idem_inbox billing','reminders',2,1799565956949,'ops','');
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
INSERT INTO idem_declarations VALUES('',1,2,NULL,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[],"shortening":null,"shortened":null,"starts":[{"process":793498725713354342,"at":1799565957058,"role":{"program":"released_service-a0134072f3abcd58","routed":[["endings",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["payments",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["reminders",{"service":"shop","name":"billing","queue":"idem_inbox billing"}]],"unrouted":["books","charges","credits","mails","shipments"]}}]}');
INSERT INTO idem_declarations VALUES('books',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('charges',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\"ann\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('credits',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('endings',1,2,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["end"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"340df3ca37cdb2c8","senders":[]}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('mails',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('payments',1,2,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"d9042cebaa73313e"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"d9042cebaa73313e"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["pay"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"d9042cebaa73313e","senders":[]}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('reminders',1,2,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["remind"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"340df3ca37cdb2c8","senders":[]}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO idem_declarations VALUES('shipments',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565957058,"processes":[793498725713354342],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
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
CREATE TABLE outbox (
  id           text NOT NULL,
  aggregatetype text NOT NULL,
  aggregateid  text,
  type         text NOT NULL,
  payload      blob NOT NULL,
  position     integer PRIMARY KEY AUTOINCREMENT,
  key_hash     bigint NOT NULL,
  headers      text NOT NULL,
  published_at bigint NOT NULL,
  not_before   bigint
);
CREATE TABLE idem_outbox_blocks (
  position     bigint NOT NULL,
  key_hash     bigint NOT NULL,
  holds        bigint,
  follows      bigint NOT NULL DEFAULT 0,
  attempts     bigint NOT NULL DEFAULT 0,
  due_at       bigint,
  retried_at   bigint NOT NULL DEFAULT 0,
  error        text,
  PRIMARY KEY (position)
);
CREATE TABLE idem_outbox_sent (
  position     integer PRIMARY KEY AUTOINCREMENT,
  id           text NOT NULL,
  aggregatetype text NOT NULL,
  aggregateid  text,
  type         text NOT NULL,
  payload      blob NOT NULL,
  key_hash     bigint NOT NULL,
  headers      text NOT NULL,
  published_at bigint NOT NULL,
  sent_at      bigint NOT NULL
);
CREATE TABLE idem_finished (
  message_id   text NOT NULL,
  handler      text NOT NULL,
  digest       text NOT NULL,
  outcome      text NOT NULL,
  version      bigint NOT NULL,
  kept_at      bigint NOT NULL,
  expires_at   bigint NOT NULL,
  source       text,
  message_type text,
  sent_at      bigint,
  key_hash     bigint,
  is_whole     bigint,
  ordering_key blob,
  headers      blob,
  payload      blob,
  arrival      bigint,
  has_ledger   bigint,
  rerun_at     bigint,
  PRIMARY KEY (message_id, handler, digest, outcome)
);
INSERT INTO idem_finished VALUES('rerun/paid','','7dcef8e3d14a715aa6ba1b2a505b3fd4','',1,1799565956894,4953165956894,'billing','pay',1799565956811,2646752348603047176,1,X'726572756e',X'31303a6d6573736167652d696431303a726572756e2f7061696431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579353a726572756e31323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431303a726572756e2f70616964383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431303a726572756e2f7061696432303a6964656d2d6f726967696e2d706f736974696f6e313a3131353a6964656d2d6f726967696e2d6b6579353a726572756e31373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e383131303030303030373a6964656d2d696431303a726572756e2f70616964',X'22726572756e2f7061696422',NULL,NULL,NULL);
INSERT INTO idem_finished VALUES('rerun/paid','payments','7dcef8e3d14a715aa6ba1b2a505b3fd4','processed',1,1799565956894,4953165956894,'c98fce50',NULL,NULL,NULL,NULL,X'',X'',X'',1799565956885770865,1,1799565958294);
INSERT INTO idem_finished VALUES('missing/first','','5dd1b883a77c0bba78d12418647e2479','',1,1799565957140,4953165957140,'billing','pay',1799565956969,5180382777806939884,1,X'6d697373696e67',X'31303a6d6573736167652d696431333a6d697373696e672f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a6d697373696e6731323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a6d697373696e672f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a6d697373696e672f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3431353a6964656d2d6f726967696e2d6b6579373a6d697373696e6731373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393639303030303030373a6964656d2d696431333a6d697373696e672f6669727374',X'226d697373696e672f666972737422',NULL,NULL,NULL);
INSERT INTO idem_finished VALUES('retried/first','','c9dac0c77466a41f164d8c5adfa3f8fe','',1,1799565957142,4953165957142,'billing','pay',1799565956951,1485921116226652019,1,X'72657472696564',X'31303a6d6573736167652d696431333a726574726965642f666972737431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579373a7265747269656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a726574726965642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a726574726965642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3231353a6964656d2d6f726967696e2d6b6579373a7265747269656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393531303030303030373a6964656d2d696431333a726574726965642f6669727374',X'22726574726965642f666972737422',NULL,NULL,NULL);
INSERT INTO idem_finished VALUES('paused/first','','a8017a87e18e5c5e1a474e979e45a1e9','',1,1799565957145,4953165957145,'billing','remind',1799565956984,7317824452002974876,1,X'706175736564',X'31303a6d6573736167652d696431323a7061757365642f666972737431303a6576656e742d6e616d65363a72656d696e64393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431323a7061757365642f6669727374383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431323a7061757365642f666972737432303a6964656d2d6f726967696e2d706f736974696f6e313a3631353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963363a72656d696e6431363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393834303030303030373a6964656d2d696431323a7061757365642f6669727374',X'227061757365642f666972737422',NULL,NULL,NULL);
INSERT INTO idem_finished VALUES('paused/second','','72039cc47ab66ba500722996e2a99e80','',1,1799565957161,4953165957161,'billing','pay',1799565956992,7317824452002974876,1,X'706175736564',X'31303a6d6573736167652d696431333a7061757365642f7365636f6e6431303a6576656e742d6e616d65333a706179393a6576656e742d6b6579363a70617573656431323a636f6e74656e742d7479706531363a6170706c69636174696f6e2f6a736f6e31343a636f7272656c6174696f6e2d696431333a7061757365642f7365636f6e64383a6964656d2d6a6f62343a7472756531343a6964656d2d6f726967696e2d696431333a7061757365642f7365636f6e6432303a6964656d2d6f726967696e2d706f736974696f6e313a3731353a6964656d2d6f726967696e2d6b6579363a70617573656431373a6964656d2d6f726967696e2d746f706963333a70617931363a6964656d2d6f726967696e2d74696d6532303a313739393536353935362e393932303030303030373a6964656d2d696431333a7061757365642f7365636f6e64',X'227061757365642f7365636f6e6422',NULL,NULL,NULL);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('idem_inbox',21);
INSERT INTO sqlite_sequence VALUES('idem_history',2);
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
CREATE INDEX outbox_key ON outbox (key_hash, position);
CREATE INDEX idem_outbox_blocks_holds ON idem_outbox_blocks (holds);
CREATE INDEX idem_outbox_blocks_due ON idem_outbox_blocks (due_at);
CREATE INDEX idem_outbox_sent_at ON idem_outbox_sent (sent_at);
CREATE INDEX idem_finished_digest ON idem_finished (digest);
CREATE INDEX idem_finished_key ON idem_finished (key_hash, kept_at);
CREATE INDEX idem_finished_handler ON idem_finished (handler, kept_at);
CREATE INDEX idem_finished_expires ON idem_finished (expires_at);
COMMIT;

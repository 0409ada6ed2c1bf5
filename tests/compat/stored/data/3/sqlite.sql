-- Written by `tests/compat/stored/write.py 3 2dd6340`. Do not edit.
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE processed_messages (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  version      integer, -- of `version`
  fingerprint  blob,    -- of `fingerprint`
  result       text,    -- of `replay`
  PRIMARY KEY (consumer, message_id)
) WITHOUT ROWID;
INSERT INTO processed_messages VALUES('actions','evt-1','2026-12-26 15:46:42.330',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('actions','|4711|charge','2026-12-26 15:46:42.330',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('actions','|refund\|1','2026-12-26 15:46:42.339',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('another.consumer','a','2026-12-26 15:46:42.267',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('batches','evt-1','2026-12-26 15:46:42.374',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4',NULL);
INSERT INTO processed_messages VALUES('batches','evt-2','2026-12-26 15:46:42.374',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4',NULL);
INSERT INTO processed_messages VALUES('charges','evt-1','2026-12-26 15:46:42.399',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4',NULL);
INSERT INTO processed_messages VALUES('charges','|order-1','2026-12-26 15:46:42.399',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4',NULL);
INSERT INTO processed_messages VALUES('debits','evt-1','2026-12-26 15:46:42.401',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100');
INSERT INTO processed_messages VALUES('effects','applied','2026-12-26 15:46:42.924',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4',NULL);
INSERT INTO processed_messages VALUES('effects','second key','2026-12-26 15:46:43.074',NULL,X'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4',NULL);
INSERT INTO processed_messages VALUES('events','dead','2026-12-26 15:46:43.592',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('events','evt-1','2026-12-26 15:46:43.968',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('events','evt-2','2026-12-26 15:46:43.980',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('events','order-1','2026-12-26 15:46:43.973',7,NULL,NULL);
INSERT INTO processed_messages VALUES('events','refused','2026-12-26 15:46:43.782',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('events','sent','2026-12-26 15:46:43.342',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('events','|order|1','2026-12-26 15:46:43.980',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','-170141183460469231731687303715884105728','2026-12-26 15:46:42.287',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','-7','2026-12-26 15:46:42.285',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','0','2026-12-26 15:46:42.283',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','00abff','2026-12-26 15:46:42.292',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','01937f2a-5c3e-7abc-8def-0123456789ab','2026-12-26 15:46:42.302',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','340282366920938463463374607431768211455','2026-12-26 15:46:42.290',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','6279746573','2026-12-26 15:46:42.296',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','A','2026-12-26 15:46:42.229',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','\|a','2026-12-26 15:46:42.249',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a','2026-12-26 15:46:42.225',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a ','2026-12-26 15:46:42.233',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a\\','2026-12-26 15:46:42.259',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a\|b','2026-12-26 15:46:42.252',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a\||1|\\|01','2026-12-26 15:46:42.308',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a|b','2026-12-26 15:46:42.304',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','it''s "quoted"','2026-12-26 15:46:42.262',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','orders|3|1099511627776','2026-12-26 15:46:42.318',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','shop|4711|paid','2026-12-26 15:46:42.326',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx','2026-12-26 15:46:42.274',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','á','2026-12-26 15:46:42.238',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','日本語 🎉','2026-12-26 15:46:42.246',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('letters','archived','2026-12-26 15:46:43.285',NULL,X'019995160564410acc5240942f19bfa8be4f20038903cf21e5fd0d91ca47ed','!:discarded:1:1798300003161');
INSERT INTO processed_messages VALUES('letters','corrected','2026-12-26 15:46:43.154',9223372036854775807,X'0151a4ebc067c1dcdf64534d35745927848ad1b10dfef8bf18f5d555911809','!:given_up:1:1798300003149');
INSERT INTO processed_messages VALUES('letters','dead','2026-12-26 15:46:43.111',9223372036854775807,X'01c4e19332ead4702a77149f3bb763edbdc6a6fefa3603c21bc4ea7590013c','!:given_up:1:1798300003103');
INSERT INTO processed_messages VALUES('letters','discarded','2026-12-26 15:46:43.293',NULL,X'0185590b1713841f81a4c3ab0cd3d1f730969d1526a23d2965e947c1b479a0','!:discarded:1:1798300003225');
INSERT INTO processed_messages VALUES('letters','marked','2026-12-26 15:46:43.138',9223372036854775807,X'0124cdd2de354b7beada7156683cc20829ec003d66bba2c253921eb41d6b08','!:given_up:1:1798300003129');
INSERT INTO processed_messages VALUES('letters.actions','action','2026-12-26 15:46:43.188',9223372036854775807,NULL,'!:given_up:1:1798300003177');
INSERT INTO processed_messages VALUES('letters.actions','|action|1','2026-12-26 15:46:43.188',9223372036854775807,NULL,'!:given_up:1:1798300003177');
INSERT INTO processed_messages VALUES('letters.versions','order-1','2026-12-26 15:46:43.214',1,NULL,'!2:given_up:1:1798300003197!3:given_up:0:1798300003214');
INSERT INTO processed_messages VALUES('orders','evt-1','2026-12-26 15:46:42.384',NULL,X'01845c95eac6a3a4a67d241b7f7a6f6cc7b5850d2dd6727ef709a1a5cd5530',NULL);
INSERT INTO processed_messages VALUES('orders','evt-2','2026-12-26 15:46:42.396',NULL,X'01845c95eac6a3a4a67d241b7f7a6f6cc7b5850d2dd6727ef709a1a5cd5530',NULL);
INSERT INTO processed_messages VALUES('parts','evt-1','2026-12-26 15:46:42.392',NULL,X'01d563c0f927800871510ddc2fb840d126ea44ee9aa38776b9df8fe54df846',NULL);
INSERT INTO processed_messages VALUES('payments','evt-1','2026-12-26 15:46:42.380',NULL,X'013982ccb142a0a40b12b4000f7bbf49bad6b83597e38b2427087d09016b40',NULL);
INSERT INTO processed_messages VALUES('texts','evt-1','2026-12-26 15:46:42.358',NULL,NULL,'"!:given_up:1:2"');
INSERT INTO processed_messages VALUES('texts','evt-2','2026-12-26 15:46:42.366',NULL,NULL,'null');
INSERT INTO processed_messages VALUES('values','evt-1','2026-12-26 15:46:42.353',NULL,NULL,'{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES('values','|evt-1|1','2026-12-26 15:46:42.353',NULL,NULL,'{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES('versions','order-1','2026-12-26 15:46:42.342',7,NULL,NULL);
INSERT INTO processed_messages VALUES('versions','order-3','2026-12-26 15:46:42.350',9223372036854775806,NULL,NULL);
INSERT INTO processed_messages VALUES('versions','order|2','2026-12-26 15:46:42.344',-5,NULL,NULL);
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
INSERT INTO idem_attempts VALUES('letters','failing','-',2,0,NULL,1798300003238,1798300003250);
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
INSERT INTO idem_dead_letters VALUES(1,'letters','dead',NULL,NULL,0,'dead',0,1,0,NULL,1798300003103,1798300003110,'74655c4620',X'6e6f206163636f756e7420343034',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'64656164',NULL);
INSERT INTO idem_dead_letters VALUES(2,'letters','marked',NULL,NULL,0,'replay',1,1,0,1000,1798300003129,1798300003136,'74655c4620',X'6e6f206163636f756e7420343034',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'6d61726b6564',NULL);
INSERT INTO idem_dead_letters VALUES(3,'letters','corrected',NULL,NULL,0,'replay',1,1,0,NULL,1798300003149,1798300003153,'74655c4620',X'6e6f206163636f756e7420343034',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'636f72726563746564',X'636f72726563746564');
INSERT INTO idem_dead_letters VALUES(4,'letters','archived',NULL,NULL,0,'archived',1,1,0,NULL,1798300003161,1798300003168,'74655c4620',X'6e6f206163636f756e7420343034',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'6172636869766564',NULL);
INSERT INTO idem_dead_letters VALUES(5,'letters.actions','action','|action|1',NULL,0,'dead',0,1,0,NULL,1798300003177,1798300003183,'74655c4620',X'6e6f206163636f756e7420343034',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'616374696f6e',NULL);
INSERT INTO idem_dead_letters VALUES(6,'letters.versions','order-1',NULL,2,1,'dead',0,1,0,NULL,1798300003197,1798300003202,'74655c4620',X'6e6f206163636f756e7420343034',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'32',NULL);
INSERT INTO idem_dead_letters VALUES(7,'letters.versions','order-1',NULL,3,1,'waiting',0,0,0,NULL,1798300003214,1798300003214,'a921ccbb35',X'776169747320666f72207468652064656164206c6574746572206f6620616e206561726c6965722076657273696f6e',X'31343a636f7272656c6174696f6e2d6964393a726571756573742d31363a74656e616e74343a61636d65363a62696e617279333a00ff0a',X'33',NULL);
INSERT INTO idem_dead_letters VALUES(9,'letters',NULL,NULL,NULL,0,'dead',0,1,0,NULL,1798300003255,1798300003255,'47b24daf88',X'6e6f74204a534f4e',X'',X'6e6f206b6579',NULL);
CREATE TABLE idem_leases (
  name         text NOT NULL,
  owner        bigint NOT NULL,
  token        bigint NOT NULL,
  ends_at      bigint NOT NULL,
  PRIMARY KEY (name)
);
INSERT INTO idem_leases VALUES('outbox range 0',6883972817710326258,3,1798300003957);
INSERT INTO idem_leases VALUES('outbox range 1',2704089266298325441,3,1798300003955);
INSERT INTO idem_leases VALUES('outbox range 2',3129209365154519890,3,1798300003954);
INSERT INTO idem_leases VALUES('outbox range 3',8143916021561081916,3,1798300003952);
INSERT INTO idem_leases VALUES('outbox range 4',6784627465548026982,3,1798300003949);
INSERT INTO idem_leases VALUES('outbox range 5',2119399229345706034,3,1798300003945);
INSERT INTO idem_leases VALUES('outbox range 6',6269369115621229283,3,1798300003942);
INSERT INTO idem_leases VALUES('outbox range 7',426869671299435782,3,1798300003941);
INSERT INTO idem_leases VALUES('outbox range 8',5811586081478815390,3,1798300003929);
INSERT INTO idem_leases VALUES('outbox range 9',2605409682121314603,3,1798300003927);
INSERT INTO idem_leases VALUES('outbox range 10',5486924939886571841,3,1798300003926);
INSERT INTO idem_leases VALUES('outbox range 11',2937977838414149258,3,1798300003923);
INSERT INTO idem_leases VALUES('outbox range 12',2353586444874672605,3,1798300003921);
INSERT INTO idem_leases VALUES('outbox range 13',2670124249647811151,3,1798300003919);
INSERT INTO idem_leases VALUES('outbox range 14',189367381638368799,3,1798300003912);
INSERT INTO idem_leases VALUES('outbox range 15',6422036758896148737,3,1798300003906);
INSERT INTO idem_leases VALUES('outbox relay 7400316340711987824',8512791318570325055,1,1798300003899);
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
INSERT INTO idem_effects VALUES('effects','applied','charge',NULL,'done',0,'1MWWJCY274GNSVR2S1FXSYBBYK',0,1,1798300002905,0,1798300002905,3153596400000,1798300002905,1,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100','"1MWWJCY274GNSVR2S1FXSYBBYK 34e724cf-08e4-8573-bc0b-217f73e5afd3 \"1MWWJCY274GNSVR2S1FXSYBBYK\""',NULL);
INSERT INTO idem_effects VALUES('effects','stranded','charge',NULL,'done',0,'33HDH9XVJKGWYV1TXWSVPAC82V',0,1,1798300002948,0,1798300002948,3153596400000,1798300002948,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100','"33HDH9XVJKGWYV1TXWSVPAC82V 638b629e-ee53-873d-b0eb-bcceeca6205b \"33HDH9XVJKGWYV1TXWSVPAC82V\""',NULL);
INSERT INTO idem_effects VALUES('effects','unanswered','charge',NULL,'started',0,'7RH2C4JSC1HRXBT039E0T4WMPG',0,1,1798300002963,0,1798300002963,3153596400000,1798300002963,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'timeout');
INSERT INTO idem_effects VALUES('effects','spoiled','charge',NULL,'spoiled',0,'33TQZPMFD0GDHR6ABSMJXMZ1MY',0,1,1798300002977,0,1798300002977,3153596400000,1798300002977,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'500');
INSERT INTO idem_effects VALUES('effects','rejected','charge',NULL,'rejected',0,'7W5QD37VZGHP6VYKN00DVG0VS4',0,1,1798300002995,0,1798300002995,3153596400000,1798300002995,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'401');
INSERT INTO idem_effects VALUES('effects','declined','charge',NULL,'declined',0,'5CM1J2603ZGK6SE34Q7D7T94PA',0,1,1798300003011,0,1798300003011,3153596400000,1798300003011,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'no funds');
INSERT INTO idem_effects VALUES('effects','second key','charge',NULL,'done',1,'5XG1WZXD35HDRTHEGGV1S1WSX4',0,3,1798300003056,0,1798300003056,3153596400000,1798300003034,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100','"5XG1WZXD35HDRTHEGGV1S1WSX4 bd8079fe-b465-8b71-a8ba-10d8721e67a4 \"5XG1WZXD35HDRTHEGGV1S1WSX4\""',NULL);
INSERT INTO idem_effects VALUES('effects','second key','charge 6V4WZGHKTZH7H97YT0HRZVSR55',NULL,'declined',0,'6v4wzghktzh7h97yt0hrzvsr55',0,0,1798300003057,0,1798300003057,NULL,1798300003036,0,NULL,'100',NULL,'no funds');
INSERT INTO idem_effects VALUES('archived','|once|1','charge',NULL,'started',0,'2ZF4DCXQTMHH9VFW52RFHFTHKS',0,1,1798300003080,0,1798300003080,NULL,1798300003080,0,NULL,'null',NULL,'timeout');
CREATE TABLE idem_format (version integer NOT NULL PRIMARY KEY);
INSERT INTO idem_format VALUES(3);
CREATE TABLE processed_messages_archive (
  id           integer PRIMARY KEY,
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL,
  fingerprint  blob,
  result       text,
  archived_at  text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now'))
);
INSERT INTO processed_messages_archive VALUES(1,'archived','table|1','2020-01-02 03:04:05.678',X'01d0e75b092659d05696d20eb3e390d7e0eff201ce5ee870bf731c3c62063d','"\"1\""','2026-12-26 15:46:42.450');
INSERT INTO processed_messages_archive VALUES(2,'archived','table|2','2020-01-02 03:04:05.678',X'01e29b322f065f77b7711a721c30851af8f39a867bc5cc8314c2113dcaa8f1','"\"2\""','2026-12-26 15:46:42.497');
CREATE TABLE idem_effects_archive (
  id           integer PRIMARY KEY AUTOINCREMENT,
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  effect       text NOT NULL,
  effect_key   text NOT NULL,
  state        text NOT NULL,
  request      text,
  result       text,
  first_at     bigint NOT NULL,
  archived_at  bigint NOT NULL
);
INSERT INTO idem_effects_archive VALUES(1,'archived','|once, table|1','charge','25TZ236YJQH4V87M9FHN1Q8E16','rejected','null',NULL,1577934245678,1798300002749);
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
INSERT INTO outbox VALUES('021e2c0e-59bf-8149-9403-6bd7735bb414','dead','dead','dead',X'30',2,6597342471056281672,'{"causation-id":"dead","content-type":"application/json","correlation-id":"dead"}',1798300003593,NULL);
INSERT INTO outbox VALUES('0de8e209-c78e-8404-8289-d8ebd722b5b6','refused','refused','refused',X'30',3,8067218407312529440,'{"causation-id":"refused","content-type":"application/json","correlation-id":"refused"}',1798300003783,NULL);
INSERT INTO outbox VALUES('e6ff2d23-f14c-8f7b-9865-ecf2f91c7aaa','shipped','order|1','shipped',X'31',4,2122080686398711133,'{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}',1798300003969,NULL);
INSERT INTO outbox VALUES('0dd860f5-ddbd-8772-b27b-c7cded9d1550','shipped','order|1','shipped',X'32',5,2122080686398711133,'{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}',1798300003969,NULL);
INSERT INTO outbox VALUES('7ec32845-b25a-8dbf-85c6-11668e9baa3c','labels',NULL,'label',X'00ff',6,1085201730486292269,'{"causation-id":"evt-1","content-type":"image/png","correlation-id":"request-1","tenant":"acmé"}',1798300003969,NULL);
INSERT INTO outbox VALUES('078e37e1-441f-8a6a-99db-0cc4d935fc13','later',NULL,'later',X'30',7,3934132218862916762,'{"causation-id":"evt-1","content-type":"application/json","correlation-id":"evt-1"}',1798300003969,6307200000000);
INSERT INTO outbox VALUES('dffdb022-f358-8acd-bd0b-fc23156ef898','shipped','order|1','shipped',X'33',8,2122080686398711133,'{"causation-id":"order-1","content-type":"application/json","correlation-id":"order-1"}',1798300003975,NULL);
INSERT INTO outbox VALUES('36bb9150-d7b6-8c4f-a197-137a46ce3908','shipped','order|1','shipped',X'34',9,2122080686398711133,'{"causation-id":"evt-2","content-type":"application/json","correlation-id":"evt-2"}',1798300003981,NULL);
INSERT INTO outbox VALUES('d141987c-9586-8293-8eb4-0ccb5a28f5d6','shipped','order|1','shipped',X'35',10,2122080686398711133,'{"content-type":"application/json","correlation-id":"d141987c-9586-8293-8eb4-0ccb5a28f5d6"}',1798300003991,NULL);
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
INSERT INTO idem_outbox_blocks VALUES(2,6597342471056281672,6597342471056281672,1,1,NULL,0,'the broker refused the event: no route');
INSERT INTO idem_outbox_blocks VALUES(3,8067218407312529440,8067218407312529440,2,1,4951900003886,0,'the broker refused the event: no route');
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
INSERT INTO idem_outbox_sent VALUES(1,'94c23a70-e6af-839b-a19d-05c1f5a8d607','sent','sent','sent',X'30',3330954227519473368,'{"causation-id":"sent","content-type":"application/json","correlation-id":"sent"}',1798300003342,1798300003505);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('idem_effects_archive',1);
INSERT INTO sqlite_sequence VALUES('idem_dead_letters',9);
INSERT INTO sqlite_sequence VALUES('outbox',10);
INSERT INTO sqlite_sequence VALUES('idem_outbox_sent',1);
CREATE INDEX processed_messages_processed_at ON processed_messages (consumer, processed_at);
CREATE INDEX idem_dead_letters_state ON idem_dead_letters (consumer, state, id);
CREATE INDEX idem_dead_letters_group ON idem_dead_letters (consumer, error_group);
CREATE INDEX idem_dead_letters_message ON idem_dead_letters (consumer, message_id, version);
CREATE INDEX idem_effects_key ON idem_effects (effect_key);
CREATE INDEX idem_effects_applied ON idem_effects (applied, consumer, seen_at);
CREATE INDEX processed_messages_archive_message_id ON processed_messages_archive (consumer, message_id);
CREATE INDEX idem_effects_archive_message ON idem_effects_archive (consumer, message_id);
CREATE INDEX outbox_key ON outbox (key_hash, position);
CREATE INDEX idem_outbox_blocks_holds ON idem_outbox_blocks (holds);
CREATE INDEX idem_outbox_blocks_due ON idem_outbox_blocks (due_at);
CREATE INDEX idem_outbox_sent_at ON idem_outbox_sent (sent_at);
COMMIT;

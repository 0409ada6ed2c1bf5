-- Stored by the release 5930cde. Do not edit.
CREATE TABLE `idem_attempts` (
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `version` varbinary(255) NOT NULL,
  `failures` bigint(20) NOT NULL DEFAULT 0,
  `crashes` bigint(20) NOT NULL DEFAULT 0,
  `run` bigint(20) DEFAULT NULL,
  `first_at` bigint(20) NOT NULL,
  `last_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`message_id`,`version`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_attempts` VALUES ('mails','failed','-',1,0,NULL,1799547570548,1799547570548);
CREATE TABLE `idem_changes` (
  `name` varbinary(255) NOT NULL,
  `description` mediumblob NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `accepted_at` bigint(20) DEFAULT NULL,
  `accepted_by` mediumblob DEFAULT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
CREATE TABLE `idem_dead_letters` (
  `id` bigint(20) NOT NULL AUTO_INCREMENT,
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) DEFAULT NULL,
  `business_key` varbinary(1024) DEFAULT NULL,
  `version` bigint(20) DEFAULT NULL,
  `is_gapless` bigint(20) NOT NULL DEFAULT 0,
  `state` varbinary(255) NOT NULL,
  `revision` bigint(20) NOT NULL DEFAULT 0,
  `attempts` bigint(20) NOT NULL DEFAULT 0,
  `crashes` bigint(20) NOT NULL DEFAULT 0,
  `rate` bigint(20) DEFAULT NULL,
  `first_at` bigint(20) NOT NULL,
  `last_at` bigint(20) NOT NULL,
  `error_group` varbinary(255) NOT NULL,
  `error` mediumblob DEFAULT NULL,
  `headers` mediumblob DEFAULT NULL,
  `payload` mediumblob DEFAULT NULL,
  `corrected` mediumblob DEFAULT NULL,
  PRIMARY KEY (`id`),
  KEY `idem_dead_letters_state` (`consumer`,`state`,`id`),
  KEY `idem_dead_letters_group` (`consumer`,`error_group`),
  KEY `idem_dead_letters_message` (`consumer`,`message_id`,`version`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_dead_letters` VALUES (2,'books','poison-replayed',NULL,NULL,0,'dead',0,1,0,NULL,1799547570573,1799547570580,'ee44e058b4','no such account','10:message-id15:poison-replayed10:event-name6:booked9:event-key4:dave12:content-type16:application/json14:correlation-id15:poison-replayed8:idem-job4:true14:idem-origin-id15:poison-replayed20:idem-origin-position1:515:idem-origin-key4:dave17:idem-origin-topic6:booked16:idem-origin-time20:1799547570.3940000007:idem-id15:poison-replayed16:idem-origin-loop7:billing19:idem-origin-handler4:book',0x22313220E282AC22,NULL);
CREATE TABLE `idem_declarations` (
  `consumer` varbinary(255) NOT NULL,
  `version` bigint(20) NOT NULL,
  `revision` bigint(20) NOT NULL,
  `retain` bigint(20) DEFAULT NULL,
  `business_retain` bigint(20) DEFAULT NULL,
  `letter_retain` bigint(20) DEFAULT NULL,
  `record` mediumblob NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_declarations` VALUES ('',1,1,NULL,NULL,NULL,'{"owner":null,"entries":[],"shortening":null,"shortened":null,"starts":[{"process":843921373172564127,"at":1799547570498,"role":{"program":"released_service-8e0f3ea0313a2759","routed":[["books",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["mails",{"service":"shop","name":"billing","queue":"idem_inbox billing"}]],"unrouted":["charges","credits","shipments"]}}]}');
INSERT INTO `idem_declarations` VALUES ('books',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["booked","new-year","paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"4b43212d8de71d6d","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('charges',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('credits',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('mails',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"dda2d4317fe590d3","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('shipments',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570498,"processes":[843921373172564127],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
CREATE TABLE `idem_effects` (
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `effect` varbinary(255) NOT NULL,
  `day` bigint(20) DEFAULT NULL,
  `state` varbinary(255) NOT NULL,
  `generation` bigint(20) NOT NULL DEFAULT 0,
  `effect_key` varbinary(255) NOT NULL,
  `owner` bigint(20) NOT NULL DEFAULT 0,
  `token` bigint(20) NOT NULL DEFAULT 0,
  `ends_at` bigint(20) NOT NULL,
  `age` bigint(20) NOT NULL DEFAULT 0,
  `seen_at` bigint(20) NOT NULL,
  `max_age` bigint(20) DEFAULT NULL,
  `first_at` bigint(20) NOT NULL,
  `applied` bigint(20) NOT NULL DEFAULT 0,
  `fingerprint` varbinary(255) DEFAULT NULL,
  `request` mediumblob DEFAULT NULL,
  `result` mediumblob DEFAULT NULL,
  `error` mediumblob DEFAULT NULL,
  PRIMARY KEY (`consumer`,`message_id`,`effect`),
  KEY `idem_effects_key` (`effect_key`),
  KEY `idem_effects_applied` (`applied`,`consumer`,`seen_at`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
CREATE TABLE `idem_errors` (
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `version` varbinary(255) NOT NULL,
  `received_id` varbinary(1024) DEFAULT NULL,
  `failed_at` bigint(20) NOT NULL,
  `due_at` bigint(20) NOT NULL,
  `error` mediumblob NOT NULL,
  PRIMARY KEY (`consumer`,`message_id`,`version`),
  KEY `idem_errors_received` (`received_id`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_errors` VALUES ('mails','failed','-','failed',1799547570551,1799551170551,'the mailbox is full');
CREATE TABLE `idem_format` (
  `version` int(11) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO `idem_format` VALUES (3);
CREATE TABLE `idem_history` (
  `id` bigint(20) NOT NULL AUTO_INCREMENT,
  `version` bigint(20) NOT NULL,
  `acted_at` bigint(20) NOT NULL,
  `actor` mediumblob NOT NULL,
  `action` varbinary(255) NOT NULL,
  `consumer` varbinary(255) DEFAULT NULL,
  `message_id` varbinary(1024) DEFAULT NULL,
  `business_key` varbinary(1024) DEFAULT NULL,
  `letter` bigint(20) DEFAULT NULL,
  `effect_key` varbinary(255) DEFAULT NULL,
  `previous_state` varbinary(255) DEFAULT NULL,
  `replaced` mediumblob DEFAULT NULL,
  `replacement` mediumblob DEFAULT NULL,
  PRIMARY KEY (`id`),
  KEY `idem_history_at` (`acted_at`),
  KEY `idem_history_message` (`message_id`),
  KEY `idem_history_business` (`business_key`),
  KEY `idem_history_letter` (`letter`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_history` VALUES (1,1,1799547570650,'ops','pause','mails',NULL,NULL,NULL,NULL,NULL,'','a new provider');
INSERT INTO `idem_history` VALUES (2,1,1799547570692,'ops','drop','books','poison-dropped',NULL,1,NULL,'dead',NULL,NULL);
CREATE TABLE `idem_inbox` (
  `id` bigint(20) NOT NULL AUTO_INCREMENT,
  `version` bigint(20) NOT NULL,
  `queue` varbinary(255) NOT NULL,
  `handler` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `topic` varbinary(255) NOT NULL,
  `lane` bigint(20) DEFAULT NULL,
  `is_fresh` bigint(20) NOT NULL,
  `is_redelivered` bigint(20) NOT NULL,
  `state` varbinary(255) NOT NULL,
  `attempt` bigint(20) NOT NULL,
  `owner` bigint(20) NOT NULL DEFAULT 0,
  `due_at` bigint(20) DEFAULT NULL,
  `sent_at` bigint(20) NOT NULL,
  `waits_from` bigint(20) NOT NULL,
  `size` bigint(20) NOT NULL,
  `error` mediumblob DEFAULT NULL,
  `headers` mediumblob NOT NULL,
  `payload` mediumblob NOT NULL,
  PRIMARY KEY (`id`),
  KEY `idem_inbox_due` (`queue`,`handler`,`due_at`,`id`),
  KEY `idem_inbox_lane` (`lane`,`is_fresh`,`id`),
  KEY `idem_inbox_message` (`message_id`)
) ENGINE=InnoDB AUTO_INCREMENT=10 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_inbox` VALUES (6,1,'billing','mails','failed','paid',4847368649662398728,1,1,'failed',2,0,1799551170554,1799547570387,1799547570387,298,'the mailbox is full','10:message-id6:failed10:event-name4:paid9:event-key3:bob12:content-type16:application/json14:correlation-id6:failed8:idem-job4:true14:idem-origin-id6:failed20:idem-origin-position1:215:idem-origin-key3:bob17:idem-origin-topic4:paid16:idem-origin-time20:1799547570.3870000007:idem-id6:failed',0x22313220E282AC22);
INSERT INTO `idem_inbox` VALUES (7,1,'billing','mails','behind','paid',4847368649662398728,1,0,'behind',1,0,NULL,1799547570390,1799547570390,298,NULL,'10:message-id6:behind10:event-name4:paid9:event-key3:bob12:content-type16:application/json14:correlation-id6:behind8:idem-job4:true14:idem-origin-id6:behind20:idem-origin-position1:315:idem-origin-key3:bob17:idem-origin-topic4:paid16:idem-origin-time20:1799547570.3900000007:idem-id6:behind',0x22313220E282AC22);
INSERT INTO `idem_inbox` VALUES (8,1,'billing','','ready','booked',7551311758622630669,1,0,'ready',1,0,1799547570720,1799547570720,1799547570720,140,NULL,'10:message-id5:ready10:event-name6:booked9:event-key4:erin12:content-type16:application/json14:correlation-id5:ready8:idem-job4:true',0x22313220E282AC22);
INSERT INTO `idem_inbox` VALUES (9,1,'billing','','delayed','booked',NULL,1,0,'delayed',1,0,6307200000000,6307200000000,6307200000000,176,NULL,'10:message-id7:delayed10:event-name6:booked9:event-key5:frank12:content-type16:application/json14:correlation-id7:delayed8:idem-job4:true12:idem-sent-at13:1799547570724',0x22313220E282AC22);
CREATE TABLE `idem_job_letters` (
  `job` bigint(20) NOT NULL,
  `letter` bigint(20) NOT NULL,
  `version` bigint(20) DEFAULT NULL,
  `state` varbinary(255) NOT NULL,
  `last_at` bigint(20) NOT NULL,
  `stamp` varbinary(255) NOT NULL,
  `outcome` varbinary(255) NOT NULL,
  PRIMARY KEY (`job`,`letter`),
  KEY `idem_job_letters_letter` (`letter`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_job_letters` VALUES (1,1,NULL,'dead',1799547570562,'9a2a2eeaaad5f691','done');
INSERT INTO `idem_job_letters` VALUES (2,2,NULL,'dead',1799547570580,'e5b0a348c5f6dfc1','pending');
CREATE TABLE `idem_jobs` (
  `id` bigint(20) NOT NULL AUTO_INCREMENT,
  `version` bigint(20) NOT NULL,
  `action` varbinary(255) NOT NULL,
  `rate` bigint(20) DEFAULT NULL,
  `names_one` bigint(20) NOT NULL,
  `vanished` bigint(20) NOT NULL,
  `actor` mediumblob NOT NULL,
  `state` varbinary(255) NOT NULL,
  `run` bigint(20) NOT NULL DEFAULT 0,
  `started_at` bigint(20) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `stopped_by` mediumblob DEFAULT NULL,
  `error` mediumblob DEFAULT NULL,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_jobs` VALUES (1,1,'drop',NULL,0,0,'ops','applied',1,1799547570668,1799547570686,NULL,NULL);
INSERT INTO `idem_jobs` VALUES (2,1,'replay',NULL,0,0,'ops','running',0,1799547570712,1799547570716,NULL,NULL);
CREATE TABLE `idem_leases` (
  `name` varbinary(1024) NOT NULL,
  `owner` bigint(20) NOT NULL,
  `token` bigint(20) NOT NULL,
  `ends_at` bigint(20) NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_leases` VALUES ('schedule billing new-year 0 0 1 1 *',0,1577836800000,1799547570519);
CREATE TABLE `idem_pauses` (
  `service` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `queue` varbinary(255) NOT NULL,
  `handler` varbinary(255) NOT NULL,
  `version` bigint(20) NOT NULL,
  `paused_at` bigint(20) NOT NULL,
  `actor` mediumblob NOT NULL,
  `reason` mediumblob NOT NULL,
  PRIMARY KEY (`service`,`consumer`,`queue`,`handler`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_pauses` VALUES ('shop','billing','idem_inbox billing','mails',2,1799547570649,'ops','a new provider');
CREATE TABLE `idem_processes` (
  `id` bigint(20) NOT NULL,
  `version` bigint(20) NOT NULL,
  `service` varbinary(255) NOT NULL,
  `state` varbinary(255) NOT NULL,
  `started_at` bigint(20) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `routes_hash` bigint(20) NOT NULL,
  `routes` mediumblob NOT NULL,
  `report` mediumblob NOT NULL,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_processes` VALUES (843921373172564127,1,'shop','stopped',1799547570510,1799547570634,2262592041851066589,'[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"books","function":"released_service::mysql::program::book","patterns":["paid","booked","new-year"]},{"consumer":"mails","function":"released_service::mysql::program::mail","patterns":["paid"]}],"program":"released_service-8e0f3ea0313a2759"}]','{"host":"vm","pid":31257,"program":"released_service-8e0f3ea0313a2759","unrouted":["charges","credits","shipments"],"version":"routes 2898dd","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"schedule new-year 0 0 1 1 *","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":4,"failed":3}],"handlers":[{"handler":"books","settings":{"attempts":"5","key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":5,"f":2,"m":17408,"p":29696}],"errors":[{"message_id":"poison-dropped","at":1799547570566,"error":"no such account"},{"message_id":"poison-replayed","at":1799547570586,"error":"no such account"}]},{"handler":"mails","settings":{"attempts":"5","key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":2,"f":1,"m":1088,"p":6400}],"errors":[{"message_id":"failed","at":1799547570552,"error":"the mailbox is full"}]}],"schedules":[{"kind":"new-year","cron":"0 0 1 1 *","last":null,"next":1830297600000}],"senders":{}}');
CREATE TABLE `processed_messages` (
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `processed_at` timestamp(6) NOT NULL DEFAULT current_timestamp(6),
  `version` bigint(20) DEFAULT NULL,
  `fingerprint` varbinary(32) DEFAULT NULL,
  `result` mediumblob DEFAULT NULL,
  `repeats` int(10) unsigned DEFAULT NULL,
  PRIMARY KEY (`consumer`,`message_id`),
  KEY `processed_messages_processed_at` (`consumer`,`processed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `processed_messages` VALUES ('books','behind','2027-01-10 02:19:30.576690',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('books','done','2027-01-10 02:19:30.550170',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('books','failed','2027-01-10 02:19:30.543506',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('books','poison-dropped','2027-01-10 02:19:30.691417',NULL,NULL,'!:discarded:1:1799547570549',NULL);
INSERT INTO `processed_messages` VALUES ('books','poison-replayed','2027-01-10 02:19:30.583822',9223372036854775807,NULL,'!:given_up:1:1799547570573',NULL);
INSERT INTO `processed_messages` VALUES ('mails','done','2027-01-10 02:19:30.556238',NULL,NULL,NULL,NULL);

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
CREATE TABLE `idem_changes` (
  `name` varbinary(255) NOT NULL,
  `description` mediumblob NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `accepted_at` bigint(20) DEFAULT NULL,
  `accepted_by` mediumblob DEFAULT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_changes` VALUES ('orders:7b4f1b8aac5a','the consumer `orders` has another `Id`, so a message that is delivered again could get another key, and take effect twice. Before: released_service::mysql::guarded::ship(key = MessageId) on `order` from `orders` (in_memory, id producer). After: released_service::mysql::guarded::ship(key = MessageId) on `order` from `orders` (in_memory, id field:/id)',1799547570646,1799547570658,'ops');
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
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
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
INSERT INTO `idem_declarations` VALUES ('',1,3,NULL,NULL,NULL,'{"owner":null,"entries":[],"shortening":null,"shortened":null,"senders":[{"namespace":"shop","inbox":"payments","current":["bank"],"former":[]}]}');
INSERT INTO `idem_declarations` VALUES ('books',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('charges',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('credits',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"payments","queue":"idem_inbox payments"},"id":"event","switch":null,"envelope":null,"patterns":["bank:paid"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"ec94b3802c348bbd","senders":["bank"]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('mails',1,1,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('shipments',1,1,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"orders","queue":"in_memory"},"id":"producer","switch":null,"envelope":null,"patterns":["order"]}},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":1,"started_at":1799547570541,"processes":[3077814160351937062],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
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
INSERT INTO `idem_effects` VALUES ('charges','ann|k1','charge',NULL,'started',0,'6CQXCAY8RSGXJAQNT66EE25YP3',0,1,1799547590665,0,1799547570665,3153596400000,1799547570665,0,'client:49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1 request:2638112162a5eb1f81cbe82af47497500318fd1926119352252c25e4fae1f7db 016a1d5c543094759a22ed51411e28f497f0e8a4ff91dc8d62c0ee21560394','null',NULL,'no answer');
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
) ENGINE=InnoDB AUTO_INCREMENT=2 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_history` VALUES (1,1,1799547570660,'ops','accept','orders:7b4f1b8aac5a',NULL,NULL,NULL,NULL,NULL,NULL,NULL);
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
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_inbox` VALUES (2,1,'payments','','bank:evt_2','bank:paid',NULL,1,0,'ready',1,0,1799547570662,1799547570662,1799547570662,127,NULL,'10:message-id10:bank:evt_210:event-name9:bank:paid12:content-type24:application/octet-stream14:correlation-id10:bank:evt_2','evt_2');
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
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
CREATE TABLE `idem_leases` (
  `name` varbinary(1024) NOT NULL,
  `owner` bigint(20) NOT NULL,
  `token` bigint(20) NOT NULL,
  `ends_at` bigint(20) NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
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
INSERT INTO `idem_processes` VALUES (3077814160351937062,1,'shop','stopped',1799547570577,1799547570616,1933967041035751943,'[{"name":"payments","queue":"idem_inbox payments","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"credits","function":"released_service::mysql::guarded::credit","patterns":["bank:paid"]}],"program":"released_service-8e0f3ea0313a2759"},{"name":"orders","queue":"in_memory","has_inbox":false,"reading":"None AnyName","handlers":[{"consumer":"shipments","function":"released_service::mysql::guarded::ship","patterns":["order"]}],"program":"released_service-8e0f3ea0313a2759"}]','{"host":"vm","pid":31257,"program":"released_service-8e0f3ea0313a2759","unrouted":["books","charges","mails"],"version":"routes 3fd207","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer payments","stall":null,"wait":null,"loss":null},{"name":"consumer orders","stall":null,"wait":null,"loss":null},{"name":"inbox of payments","stall":null,"wait":null,"loss":null},{"name":"webhooks","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"payments","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0},{"consumer":"orders","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0}],"webhooks":[{"route":"/bank","inbox":"payments","sender":"bank","requests":[{"outcome":"accepted","count":1,"seconds":0}]}],"handlers":[{"handler":"credits","settings":{"key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":1,"m":5376,"p":5376}]},{"handler":"shipments","settings":{"key":"id","retain":"forever"},"minutes":[{"t":29992459,"n":1,"m":19456,"p":19456}]}],"senders":{"payments":["bank"]}}');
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
INSERT INTO `processed_messages` VALUES ('credits','bank:evt_1','2027-01-10 02:19:30.607436',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('shipments','order_1','2027-01-10 02:19:30.605728',NULL,NULL,NULL,NULL);

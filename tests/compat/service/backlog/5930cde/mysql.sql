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
INSERT INTO `idem_attempts` VALUES ('payments','missing/first','-',1,0,NULL,1799565954111,1799565954111);
INSERT INTO `idem_attempts` VALUES ('payments','retried/first','-',1,0,NULL,1799565954120,1799565954120);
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
INSERT INTO `idem_declarations` VALUES ('',1,2,NULL,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[],"shortening":null,"shortened":null,"starts":[{"process":2218240982287829323,"at":1799565954038,"role":{"program":"released_service-a0134072f3abcd58","routed":[["endings",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["payments",{"service":"shop","name":"billing","queue":"idem_inbox billing"}],["reminders",{"service":"shop","name":"billing","queue":"idem_inbox billing"}]],"unrouted":["books","charges","credits","mails","shipments"]}}]}');
INSERT INTO `idem_declarations` VALUES ('books',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"4b43212d8de71d6d"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::book","body":"5f068a1867af77fe","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"4b43212d8de71d6d"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('charges',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"e886d999f2a6d580"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::pay","body":"604c409959c46f14","message_type":null,"keys":{"key":"IdempotencyKey.of(\\"ann\\")","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":"Path"},"effects":[{"name":"charge","provider":{"name":"BANK","window":3153600000000},"has_ledger":true,"tenant":null}],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"e886d999f2a6d580"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('credits',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::credit","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('endings',1,2,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["end"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"340df3ca37cdb2c8","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::end","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"340df3ca37cdb2c8"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('mails',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"dda2d4317fe590d3"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::program::mail","body":"73d6f5114307a538","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"dda2d4317fe590d3"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('payments',1,2,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["pay"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"d9042cebaa73313e","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"d9042cebaa73313e"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::pay","body":"ec687499af9027f8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"d9042cebaa73313e"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('reminders',1,2,9223372036854775807,NULL,NULL,'{"owner":{"namespace":"shop","is_confirmed":true,"others":[]},"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":{"address":{"service":"shop","name":"billing","queue":"idem_inbox billing"},"id":"event","switch":null,"envelope":null,"patterns":["remind"]}},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"340df3ca37cdb2c8","senders":[]},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"340df3ca37cdb2c8"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::backlog::remind","body":"340df3ca37cdb2c8","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"340df3ca37cdb2c8"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
INSERT INTO `idem_declarations` VALUES ('shipments',1,2,9223372036854775807,NULL,NULL,'{"owner":null,"entries":[{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::mysql::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::postgres::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"ec94b3802c348bbd"},{"namespace":"shop","tenant":null,"declaration":{"function":"released_service::sqlite::guarded::ship","body":"ec94b3802c348bbd","message_type":null,"keys":{"key":"MessageId","business_key":null,"version":null,"gapless":null,"time":null,"from_plain":false,"fingerprint":null},"effects":[],"route":null},"status":"current","first_start":1,"last_start":2,"started_at":1799565954038,"processes":[2218240982287829323],"shape":"ec94b3802c348bbd"}],"shortening":null,"shortened":null,"is_inside_worker":true}');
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
INSERT INTO `idem_errors` VALUES ('payments','missing/first','-','missing/first',1799565954121,1799565956061,'no rows returned by a query that expected to return at least one row');
INSERT INTO `idem_errors` VALUES ('payments','retried/first','-','retried/first',1799565954125,1799569554125,'not yet');
CREATE TABLE `idem_finished` (
  `message_id` varbinary(1024) NOT NULL,
  `handler` varbinary(255) NOT NULL,
  `digest` varbinary(255) NOT NULL,
  `outcome` varbinary(255) NOT NULL,
  `version` bigint(20) NOT NULL,
  `kept_at` bigint(20) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  `source` varbinary(255) DEFAULT NULL,
  `message_type` varbinary(255) DEFAULT NULL,
  `sent_at` bigint(20) DEFAULT NULL,
  `key_hash` bigint(20) DEFAULT NULL,
  `is_whole` bigint(20) DEFAULT NULL,
  `ordering_key` mediumblob DEFAULT NULL,
  `headers` mediumblob DEFAULT NULL,
  `payload` mediumblob DEFAULT NULL,
  `arrival` bigint(20) DEFAULT NULL,
  `has_ledger` bigint(20) DEFAULT NULL,
  `rerun_at` bigint(20) DEFAULT NULL,
  PRIMARY KEY (`message_id`,`handler`,`digest`,`outcome`),
  KEY `idem_finished_digest` (`digest`),
  KEY `idem_finished_key` (`key_hash`,`kept_at`),
  KEY `idem_finished_handler` (`handler`,`kept_at`),
  KEY `idem_finished_expires` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_finished` VALUES ('missing/first','','5dd1b883a77c0bba78d12418647e2479','',1,1799565954126,4953165954126,'billing','pay',1799565953873,5180382777806939884,1,'missing','10:message-id13:missing/first10:event-name3:pay9:event-key7:missing12:content-type16:application/json14:correlation-id13:missing/first8:idem-job4:true14:idem-origin-id13:missing/first20:idem-origin-position1:415:idem-origin-key7:missing17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.8730000007:idem-id13:missing/first','"missing/first"',NULL,NULL,NULL);
INSERT INTO `idem_finished` VALUES ('paused/first','','a8017a87e18e5c5e1a474e979e45a1e9','',1,1799565954118,4953165954118,'billing','remind',1799565953905,7317824452002974876,1,'paused','10:message-id12:paused/first10:event-name6:remind9:event-key6:paused12:content-type16:application/json14:correlation-id12:paused/first8:idem-job4:true14:idem-origin-id12:paused/first20:idem-origin-position1:615:idem-origin-key6:paused17:idem-origin-topic6:remind16:idem-origin-time20:1799565953.9050000007:idem-id12:paused/first','"paused/first"',NULL,NULL,NULL);
INSERT INTO `idem_finished` VALUES ('paused/second','','72039cc47ab66ba500722996e2a99e80','',1,1799565954187,4953165954187,'billing','pay',1799565953919,7317824452002974876,1,'paused','10:message-id13:paused/second10:event-name3:pay9:event-key6:paused12:content-type16:application/json14:correlation-id13:paused/second8:idem-job4:true14:idem-origin-id13:paused/second20:idem-origin-position1:715:idem-origin-key6:paused17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.9190000007:idem-id13:paused/second','"paused/second"',NULL,NULL,NULL);
INSERT INTO `idem_finished` VALUES ('rerun/paid','','7dcef8e3d14a715aa6ba1b2a505b3fd4','',1,1799565953783,4953165953783,'billing','pay',1799565953392,2646752348603047176,1,'rerun','10:message-id10:rerun/paid10:event-name3:pay9:event-key5:rerun12:content-type16:application/json14:correlation-id10:rerun/paid8:idem-job4:true14:idem-origin-id10:rerun/paid20:idem-origin-position1:115:idem-origin-key5:rerun17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.3920000007:idem-id10:rerun/paid','"rerun/paid"',NULL,NULL,NULL);
INSERT INTO `idem_finished` VALUES ('rerun/paid','payments','7dcef8e3d14a715aa6ba1b2a505b3fd4','processed',1,1799565953783,4953165953783,'c98fce50',NULL,NULL,NULL,NULL,'','','',1799565953757755756,1,1799565955399);
INSERT INTO `idem_finished` VALUES ('retried/first','','c9dac0c77466a41f164d8c5adfa3f8fe','',1,1799565954152,4953165954152,'billing','pay',1799565953851,1485921116226652019,1,'retried','10:message-id13:retried/first10:event-name3:pay9:event-key7:retried12:content-type16:application/json14:correlation-id13:retried/first8:idem-job4:true14:idem-origin-id13:retried/first20:idem-origin-position1:215:idem-origin-key7:retried17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.8510000007:idem-id13:retried/first','"retried/first"',NULL,NULL,NULL);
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
INSERT INTO `idem_history` VALUES (1,1,1799565953848,'ops','pause','reminders',NULL,NULL,NULL,NULL,NULL,'','');
INSERT INTO `idem_history` VALUES (2,1,1799565955398,'ops','rerun','payments','rerun/paid',NULL,NULL,NULL,NULL,NULL,NULL);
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
) ENGINE=InnoDB AUTO_INCREMENT=22 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_inbox` VALUES (3,1,'billing','','retried/timer','end',1800700904466625137,1,0,'behind',1,0,-1,1799565953863,1799565953863,196,'waits for `payments`, which has an earlier message of its key','10:message-id13:retried/timer10:event-name3:end9:event-key7:retried12:content-type16:application/json14:correlation-id13:retried/timer8:idem-job4:true12:idem-sent-at13:1799565953862','"retried/timer"');
INSERT INTO `idem_inbox` VALUES (5,1,'billing','','missing/timer','end',3366119741441661667,2,0,'behind',1,0,-1,1799565953890,1799565953890,196,'waits for `payments`, which has an earlier message of its key','10:message-id13:missing/timer10:event-name3:end9:event-key7:missing12:content-type16:application/json14:correlation-id13:missing/timer8:idem-job4:true12:idem-sent-at13:1799565953889','"missing/timer"');
INSERT INTO `idem_inbox` VALUES (8,1,'billing','','paused/timer','end',5364527523915256471,1,0,'behind',1,0,-1,1799565953931,1799565953931,192,'waits for `payments`, which has an earlier message of its key','10:message-id12:paused/timer10:event-name3:end9:event-key6:paused12:content-type16:application/json14:correlation-id12:paused/timer8:idem-job4:true12:idem-sent-at13:1799565953929','"paused/timer"');
INSERT INTO `idem_inbox` VALUES (9,1,'billing','','retried/after','end',1800700904466625137,1,0,'ready',1,0,NULL,1799565953951,1799565953951,165,NULL,'10:message-id13:retried/after10:event-name3:end9:event-key7:retried12:content-type16:application/json14:correlation-id13:retried/after8:idem-job4:true','"retried/after"');
INSERT INTO `idem_inbox` VALUES (10,1,'billing','reminders','paused/first','remind',7170268300429209286,1,0,'ready',1,0,1799565954115,1799565953905,1799565953905,342,NULL,'10:message-id12:paused/first10:event-name6:remind9:event-key6:paused12:content-type16:application/json14:correlation-id12:paused/first8:idem-job4:true14:idem-origin-id12:paused/first20:idem-origin-position1:615:idem-origin-key6:paused17:idem-origin-topic6:remind16:idem-origin-time20:1799565953.9050000007:idem-id12:paused/first','"paused/first"');
INSERT INTO `idem_inbox` VALUES (11,1,'billing','payments','missing/first','pay',5213611142685726813,1,1,'missing_row',2,0,1799565956064,1799565953873,1799565953873,343,'no rows returned by a query that expected to return at least one row','10:message-id13:missing/first10:event-name3:pay9:event-key7:missing12:content-type16:application/json14:correlation-id13:missing/first8:idem-job4:true14:idem-origin-id13:missing/first20:idem-origin-position1:415:idem-origin-key7:missing17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.8730000007:idem-id13:missing/first','"missing/first"');
INSERT INTO `idem_inbox` VALUES (12,1,'billing','payments','retried/first','pay',2988547464592529560,1,1,'failed',2,0,1799569554146,1799565953851,1799565953851,343,'not yet','10:message-id13:retried/first10:event-name3:pay9:event-key7:retried12:content-type16:application/json14:correlation-id13:retried/first8:idem-job4:true14:idem-origin-id13:retried/first20:idem-origin-position1:215:idem-origin-key7:retried17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.8510000007:idem-id13:retried/first','"retried/first"');
INSERT INTO `idem_inbox` VALUES (13,1,'billing','payments','paused/second','pay',5422977685751951766,0,0,'behind',1,0,1799565955213,1799565953919,1799565953919,341,'waits for `reminders`, which has an earlier message of its key','10:message-id13:paused/second10:event-name3:pay9:event-key6:paused12:content-type16:application/json14:correlation-id13:paused/second8:idem-job4:true14:idem-origin-id13:paused/second20:idem-origin-position1:715:idem-origin-key6:paused17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.9190000007:idem-id13:paused/second','"paused/second"');
INSERT INTO `idem_inbox` VALUES (14,1,'billing','','leased/first','pay',1785719140839380320,0,0,'ready',1,3066669372029680476,1799565955300,1799565954278,1799565954278,161,NULL,'10:message-id12:leased/first10:event-name3:pay9:event-key6:leased12:content-type16:application/json14:correlation-id12:leased/first8:idem-job4:true','"leased/first"');
INSERT INTO `idem_inbox` VALUES (15,1,'billing','','leased/second','end',1785719140839380320,1,0,'ready',1,0,NULL,1799565954287,1799565954287,164,NULL,'10:message-id13:leased/second10:event-name3:end9:event-key6:leased12:content-type16:application/json14:correlation-id13:leased/second8:idem-job4:true','"leased/second"');
INSERT INTO `idem_inbox` VALUES (16,1,'billing','','overdue/timer','end',NULL,1,0,'delayed',1,0,1799565955305,1799565955305,1799565955305,196,NULL,'10:message-id13:overdue/timer10:event-name3:end9:event-key7:overdue12:content-type16:application/json14:correlation-id13:overdue/timer8:idem-job4:true12:idem-sent-at13:1799565954316','"overdue/timer"');
INSERT INTO `idem_inbox` VALUES (17,1,'billing','','overdue/first','pay',6178874374792215831,1,0,'ready',1,0,1799565954330,1799565954330,1799565954330,165,NULL,'10:message-id13:overdue/first10:event-name3:pay9:event-key7:overdue12:content-type16:application/json14:correlation-id13:overdue/first8:idem-job4:true','"overdue/first"');
INSERT INTO `idem_inbox` VALUES (18,1,'billing','','overdue/second','pay',6178874374792215831,1,0,'ready',1,0,1799565954342,1799565954342,1799565954342,168,NULL,'10:message-id14:overdue/second10:event-name3:pay9:event-key7:overdue12:content-type16:application/json14:correlation-id14:overdue/second8:idem-job4:true','"overdue/second"');
INSERT INTO `idem_inbox` VALUES (19,1,'billing','','overdue/after','pay',6178874374792215831,1,0,'ready',1,0,1799565955358,1799565955358,1799565955358,165,NULL,'10:message-id13:overdue/after10:event-name3:pay9:event-key7:overdue12:content-type16:application/json14:correlation-id13:overdue/after8:idem-job4:true','"overdue/after"');
INSERT INTO `idem_inbox` VALUES (20,1,'billing','','future/timer','end',NULL,1,0,'delayed',1,0,4953165955367,4953165955367,4953165955367,192,NULL,'10:message-id12:future/timer10:event-name3:end9:event-key6:future12:content-type16:application/json14:correlation-id12:future/timer8:idem-job4:true12:idem-sent-at13:1799565955368','"future/timer"');
INSERT INTO `idem_inbox` VALUES (21,1,'billing','payments','rerun/paid','pay',453377210967067325,1,0,'ready',1,0,1799565955400,1799565955399,1799565955400,565,NULL,'10:message-id10:rerun/paid10:event-name3:pay9:event-key5:rerun12:content-type16:application/json14:correlation-id10:rerun/paid8:idem-job4:true14:idem-origin-id10:rerun/paid20:idem-origin-position1:115:idem-origin-key5:rerun17:idem-origin-topic3:pay16:idem-origin-time20:1799565953.3920000007:idem-id10:rerun/paid17:idem-origin-rerun217:{"handler":"payments","digest":"7dcef8e3d14a715aa6ba1b2a505b3fd4","queued_at":1799565955399,"first_run_at":1799565953776,"earlier_rerun_at":null,"claims":[{"key":"rerun/paid","day":null,"processed_at":1799565953776}]}','"rerun/paid"');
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
INSERT INTO `idem_leases` VALUES ('outbox range 0',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 1',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 10',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 11',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 12',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 13',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 14',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 15',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 2',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 3',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 4',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 5',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 6',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 7',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 8',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox range 9',1213902941362703060,4,1799565954275);
INSERT INTO `idem_leases` VALUES ('outbox relay 1213902941362703060',1213902941362703060,1,1799565954275);
CREATE TABLE `idem_outbox_blocks` (
  `position` bigint(20) NOT NULL,
  `key_hash` bigint(20) NOT NULL,
  `holds` bigint(20) DEFAULT NULL,
  `follows` bigint(20) NOT NULL DEFAULT 0,
  `attempts` bigint(20) NOT NULL DEFAULT 0,
  `due_at` bigint(20) DEFAULT NULL,
  `retried_at` bigint(20) NOT NULL DEFAULT 0,
  `error` mediumblob DEFAULT NULL,
  PRIMARY KEY (`position`),
  KEY `idem_outbox_blocks_holds` (`holds`),
  KEY `idem_outbox_blocks_due` (`due_at`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
CREATE TABLE `idem_outbox_gates` (
  `gate` int(11) NOT NULL,
  PRIMARY KEY (`gate`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO `idem_outbox_gates` VALUES (0);
INSERT INTO `idem_outbox_gates` VALUES (1);
CREATE TABLE `idem_outbox_sent` (
  `position` bigint(20) NOT NULL AUTO_INCREMENT,
  `id` char(36) CHARACTER SET ascii COLLATE ascii_general_ci NOT NULL,
  `aggregatetype` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
  `aggregateid` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT NULL,
  `type` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
  `payload` mediumblob NOT NULL,
  `key_hash` bigint(20) NOT NULL,
  `headers` mediumtext CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL,
  `published_at` bigint(20) NOT NULL,
  `sent_at` bigint(20) NOT NULL,
  PRIMARY KEY (`position`),
  KEY `idem_outbox_sent_at` (`sent_at`)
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
INSERT INTO `idem_pauses` VALUES ('shop','billing','idem_inbox billing','reminders',2,1799565953847,'ops','');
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
INSERT INTO `idem_processes` VALUES (1435840043882589000,1,'shop','stopped',1799565953722,1799565953822,7367270124607666314,'[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"payments","function":"released_service::mysql::backlog::pay","patterns":["pay"]},{"consumer":"endings","function":"released_service::mysql::backlog::end","patterns":["end"]},{"consumer":"reminders","function":"released_service::mysql::backlog::remind","patterns":["remind"]}],"program":"released_service-a0134072f3abcd58"}]','{"host":"vm","pid":26266,"program":"released_service-a0134072f3abcd58","unrouted":["books","charges","credits","mails","shipments"],"version":"routes 96788a","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"relay","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":1,"failed":0}],"handlers":[{"handler":"payments","settings":{"attempts":"1000","key":"id","retain":"forever"},"minutes":[{"t":29992765,"n":1,"m":17408,"p":17408}]},{"handler":"endings","settings":{"attempts":"5","key":"id","retain":"forever"}},{"handler":"reminders","settings":{"attempts":"5","key":"id","retain":"forever"}}],"senders":{}}');
INSERT INTO `idem_processes` VALUES (2218240982287829323,1,'shop','stopped',1799565954067,1799565954264,7367270124607666314,'[{"name":"billing","queue":"idem_inbox billing","has_inbox":true,"reading":"None AnyName","handlers":[{"consumer":"payments","function":"released_service::mysql::backlog::pay","patterns":["pay"]},{"consumer":"endings","function":"released_service::mysql::backlog::end","patterns":["end"]},{"consumer":"reminders","function":"released_service::mysql::backlog::remind","patterns":["remind"]}],"program":"released_service-a0134072f3abcd58"}]','{"host":"vm","pid":26266,"program":"released_service-a0134072f3abcd58","unrouted":["books","charges","credits","mails","shipments"],"version":"routes 96788a","is_declared":true,"parts":[{"name":"service","stall":null,"wait":null,"loss":null},{"name":"consumer billing","stall":null,"wait":null,"loss":null},{"name":"inbox of billing","stall":null,"wait":null,"loss":null},{"name":"relay","stall":null,"wait":null,"loss":null},{"name":"replayer","stall":null,"wait":null,"loss":null},{"name":"reporter","stall":null,"wait":null,"loss":null}],"loads":[{"consumer":"billing","is_paused":false,"backlog":null,"is_partial":false,"unsettled":0,"oldest_seconds":null,"succeeded":0,"failed":2}],"handlers":[{"handler":"payments","settings":{"attempts":"1000","key":"id","retain":"forever"},"minutes":[{"t":29992765,"n":2,"f":2,"m":19456,"p":27648}],"errors":[{"message_id":"missing/first","at":1799565954122,"error":"no rows returned by a query that expected to return at least one row"},{"message_id":"retried/first","at":1799565954144,"error":"not yet"}]},{"handler":"endings","settings":{"attempts":"5","key":"id","retain":"forever"}},{"handler":"reminders","settings":{"attempts":"5","key":"id","retain":"forever"}}],"routes_since":{"secs_since_epoch":1799565953,"nanos_since_epoch":722000000},"program_since":{"secs_since_epoch":1799565953,"nanos_since_epoch":722000000},"senders":{}}');
CREATE TABLE `outbox` (
  `id` char(36) CHARACTER SET ascii COLLATE ascii_general_ci NOT NULL,
  `aggregatetype` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
  `aggregateid` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT NULL,
  `type` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
  `payload` mediumblob NOT NULL,
  `position` bigint(20) NOT NULL AUTO_INCREMENT,
  `key_hash` bigint(20) NOT NULL,
  `headers` mediumtext CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL,
  `published_at` bigint(20) NOT NULL,
  `not_before` bigint(20) DEFAULT NULL,
  PRIMARY KEY (`position`),
  KEY `outbox_key` (`key_hash`,`position`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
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

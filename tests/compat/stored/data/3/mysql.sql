-- Written by `tests/compat/stored/write.py 3 2dd6340`. Do not edit.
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
INSERT INTO `idem_attempts` VALUES ('letters','failing','-',2,0,NULL,1798300001624,1798300001630);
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
) ENGINE=InnoDB AUTO_INCREMENT=10 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_dead_letters` VALUES (1,'letters','dead',NULL,NULL,0,'dead',0,1,0,NULL,1798300001509,1798300001513,'74655c4620','no account 404',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'dead',NULL);
INSERT INTO `idem_dead_letters` VALUES (2,'letters','marked',NULL,NULL,0,'replay',1,1,0,1000,1798300001523,1798300001530,'74655c4620','no account 404',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'marked',NULL);
INSERT INTO `idem_dead_letters` VALUES (3,'letters','corrected',NULL,NULL,0,'replay',1,1,0,NULL,1798300001540,1798300001550,'74655c4620','no account 404',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'corrected','corrected');
INSERT INTO `idem_dead_letters` VALUES (4,'letters','archived',NULL,NULL,0,'archived',1,1,0,NULL,1798300001559,1798300001561,'74655c4620','no account 404',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'archived',NULL);
INSERT INTO `idem_dead_letters` VALUES (5,'letters.actions','action','|action|1',NULL,0,'dead',0,1,0,NULL,1798300001572,1798300001576,'74655c4620','no account 404',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'action',NULL);
INSERT INTO `idem_dead_letters` VALUES (6,'letters.versions','order-1',NULL,2,1,'dead',0,1,0,NULL,1798300001588,1798300001593,'74655c4620','no account 404',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'2',NULL);
INSERT INTO `idem_dead_letters` VALUES (7,'letters.versions','order-1',NULL,3,1,'waiting',0,0,0,NULL,1798300001608,1798300001608,'a921ccbb35','waits for the dead letter of an earlier version',0x31343A636F7272656C6174696F6E2D6964393A726571756573742D31363A74656E616E74343A61636D65363A62696E617279333A00FF0A,'3',NULL);
INSERT INTO `idem_dead_letters` VALUES (9,'letters',NULL,NULL,NULL,0,'dead',0,1,0,NULL,1798300001634,1798300001634,'47b24daf88','not JSON','','no key',NULL);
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
INSERT INTO `idem_effects` VALUES ('archived','|once|1','charge',NULL,'started',0,'2ZF4DCXQTMHH9VFW52RFHFTHKS',0,1,1798300001493,0,1798300001493,NULL,1798300001493,0,NULL,'null',NULL,'timeout');
INSERT INTO `idem_effects` VALUES ('effects','applied','charge',NULL,'done',0,'1MWWJCY274GNSVR2S1FXSYBBYK',0,1,1798300001390,0,1798300001390,3153596400000,1798300001390,1,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100','"1MWWJCY274GNSVR2S1FXSYBBYK 34e724cf-08e4-8573-bc0b-217f73e5afd3 \\"1MWWJCY274GNSVR2S1FXSYBBYK\\""',NULL);
INSERT INTO `idem_effects` VALUES ('effects','declined','charge',NULL,'declined',0,'5CM1J2603ZGK6SE34Q7D7T94PA',0,1,1798300001465,0,1798300001465,3153596400000,1798300001465,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'no funds');
INSERT INTO `idem_effects` VALUES ('effects','rejected','charge',NULL,'rejected',0,'7W5QD37VZGHP6VYKN00DVG0VS4',0,1,1798300001458,0,1798300001458,3153596400000,1798300001458,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'401');
INSERT INTO `idem_effects` VALUES ('effects','second key','charge',NULL,'done',1,'5XG1WZXD35HDRTHEGGV1S1WSX4',0,3,1798300001484,0,1798300001484,3153596400000,1798300001469,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100','"5XG1WZXD35HDRTHEGGV1S1WSX4 bd8079fe-b465-8b71-a8ba-10d8721e67a4 \\"5XG1WZXD35HDRTHEGGV1S1WSX4\\""',NULL);
INSERT INTO `idem_effects` VALUES ('effects','second key','charge 6V4WZGHKTZH7H97YT0HRZVSR55',NULL,'declined',0,'6v4wzghktzh7h97yt0hrzvsr55',0,0,1798300001485,0,1798300001485,NULL,1798300001478,0,NULL,'100',NULL,'no funds');
INSERT INTO `idem_effects` VALUES ('effects','spoiled','charge',NULL,'spoiled',0,'33TQZPMFD0GDHR6ABSMJXMZ1MY',0,1,1798300001448,0,1798300001448,3153596400000,1798300001448,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'500');
INSERT INTO `idem_effects` VALUES ('effects','stranded','charge',NULL,'done',0,'33HDH9XVJKGWYV1TXWSVPAC82V',0,1,1798300001427,0,1798300001427,3153596400000,1798300001427,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100','"33HDH9XVJKGWYV1TXWSVPAC82V 638b629e-ee53-873d-b0eb-bcceeca6205b \\"33HDH9XVJKGWYV1TXWSVPAC82V\\""',NULL);
INSERT INTO `idem_effects` VALUES ('effects','unanswered','charge',NULL,'started',0,'7RH2C4JSC1HRXBT039E0T4WMPG',0,1,1798300001438,0,1798300001438,3153596400000,1798300001438,0,'01db0351d2377eb3a4c794cbf57b99aada07771c317d2c72c0a7bc23af1ca4','100',NULL,'timeout');
CREATE TABLE `idem_effects_archive` (
  `id` bigint(20) NOT NULL AUTO_INCREMENT,
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `effect` varbinary(255) NOT NULL,
  `effect_key` varbinary(255) NOT NULL,
  `state` varbinary(255) NOT NULL,
  `request` mediumblob DEFAULT NULL,
  `result` mediumblob DEFAULT NULL,
  `first_at` bigint(20) NOT NULL,
  `archived_at` bigint(20) NOT NULL,
  PRIMARY KEY (`id`),
  KEY `idem_effects_archive_message` (`consumer`,`message_id`)
) ENGINE=InnoDB AUTO_INCREMENT=2 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_effects_archive` VALUES (1,'archived','|once, table|1','charge','25TZ236YJQH4V87M9FHN1Q8E16','rejected','null',NULL,1577934245678,1798300001218);
CREATE TABLE `idem_format` (
  `version` int(11) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO `idem_format` VALUES (3);
CREATE TABLE `idem_leases` (
  `name` varbinary(1024) NOT NULL,
  `owner` bigint(20) NOT NULL,
  `token` bigint(20) NOT NULL,
  `ends_at` bigint(20) NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_leases` VALUES ('outbox range 0',4101191190182249918,3,1798300002130);
INSERT INTO `idem_leases` VALUES ('outbox range 1',3123381398246992320,3,1798300002129);
INSERT INTO `idem_leases` VALUES ('outbox range 10',8220917713599325714,3,1798300002116);
INSERT INTO `idem_leases` VALUES ('outbox range 11',692325150643516472,3,1798300002116);
INSERT INTO `idem_leases` VALUES ('outbox range 12',5406497376969220907,3,1798300002115);
INSERT INTO `idem_leases` VALUES ('outbox range 13',3787023637726448321,3,1798300002115);
INSERT INTO `idem_leases` VALUES ('outbox range 14',7234373528509643830,3,1798300002114);
INSERT INTO `idem_leases` VALUES ('outbox range 15',694161622072102410,3,1798300002113);
INSERT INTO `idem_leases` VALUES ('outbox range 2',2458161412778121364,3,1798300002128);
INSERT INTO `idem_leases` VALUES ('outbox range 3',8377213492684328249,3,1798300002123);
INSERT INTO `idem_leases` VALUES ('outbox range 4',5380006219709106656,3,1798300002123);
INSERT INTO `idem_leases` VALUES ('outbox range 5',1334091882575758840,3,1798300002122);
INSERT INTO `idem_leases` VALUES ('outbox range 6',1979439234729991203,3,1798300002121);
INSERT INTO `idem_leases` VALUES ('outbox range 7',308573894786414396,3,1798300002121);
INSERT INTO `idem_leases` VALUES ('outbox range 8',7499520024475231272,3,1798300002120);
INSERT INTO `idem_leases` VALUES ('outbox range 9',3492542490731734523,3,1798300002117);
INSERT INTO `idem_leases` VALUES ('outbox relay 1009845994637920281',6956089133085130180,1,1798300002112);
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
INSERT INTO `idem_outbox_blocks` VALUES (2,6597342471056281672,6597342471056281672,1,1,NULL,0,'the broker refused the event: no route');
INSERT INTO `idem_outbox_blocks` VALUES (3,8067218407312529440,8067218407312529440,2,1,4951900002097,0,'the broker refused the event: no route');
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
) ENGINE=InnoDB AUTO_INCREMENT=2 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `idem_outbox_sent` VALUES (1,'94c23a70-e6af-839b-a19d-05c1f5a8d607','sent','sent','sent','0',3330954227519473368,'{\"causation-id\":\"sent\",\"content-type\":\"application/json\",\"correlation-id\":\"sent\"}',1798300001819,1798300001885);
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
) ENGINE=InnoDB AUTO_INCREMENT=11 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `outbox` VALUES ('021e2c0e-59bf-8149-9403-6bd7735bb414','dead','dead','dead','0',2,6597342471056281672,'{\"causation-id\":\"dead\",\"content-type\":\"application/json\",\"correlation-id\":\"dead\"}',1798300001930,NULL);
INSERT INTO `outbox` VALUES ('0de8e209-c78e-8404-8289-d8ebd722b5b6','refused','refused','refused','0',3,8067218407312529440,'{\"causation-id\":\"refused\",\"content-type\":\"application/json\",\"correlation-id\":\"refused\"}',1798300002044,NULL);
INSERT INTO `outbox` VALUES ('e6ff2d23-f14c-8f7b-9865-ecf2f91c7aaa','shipped','order|1','shipped','1',4,2122080686398711133,'{\"causation-id\":\"evt-1\",\"content-type\":\"application/json\",\"correlation-id\":\"evt-1\"}',1798300002133,NULL);
INSERT INTO `outbox` VALUES ('0dd860f5-ddbd-8772-b27b-c7cded9d1550','shipped','order|1','shipped','2',5,2122080686398711133,'{\"causation-id\":\"evt-1\",\"content-type\":\"application/json\",\"correlation-id\":\"evt-1\"}',1798300002133,NULL);
INSERT INTO `outbox` VALUES ('7ec32845-b25a-8dbf-85c6-11668e9baa3c','labels',NULL,'label',0x00FF,6,1085201730486292269,'{\"causation-id\":\"evt-1\",\"content-type\":\"image/png\",\"correlation-id\":\"request-1\",\"tenant\":\"acmé\"}',1798300002133,NULL);
INSERT INTO `outbox` VALUES ('078e37e1-441f-8a6a-99db-0cc4d935fc13','later',NULL,'later','0',7,3934132218862916762,'{\"causation-id\":\"evt-1\",\"content-type\":\"application/json\",\"correlation-id\":\"evt-1\"}',1798300002133,6307200000000);
INSERT INTO `outbox` VALUES ('dffdb022-f358-8acd-bd0b-fc23156ef898','shipped','order|1','shipped','3',8,2122080686398711133,'{\"causation-id\":\"order-1\",\"content-type\":\"application/json\",\"correlation-id\":\"order-1\"}',1798300002136,NULL);
INSERT INTO `outbox` VALUES ('36bb9150-d7b6-8c4f-a197-137a46ce3908','shipped','order|1','shipped','4',9,2122080686398711133,'{\"causation-id\":\"evt-2\",\"content-type\":\"application/json\",\"correlation-id\":\"evt-2\"}',1798300002139,NULL);
INSERT INTO `outbox` VALUES ('d141987c-9586-8293-8eb4-0ccb5a28f5d6','shipped','order|1','shipped','5',10,2122080686398711133,'{\"content-type\":\"application/json\",\"correlation-id\":\"d141987c-9586-8293-8eb4-0ccb5a28f5d6\"}',1798300002149,NULL);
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
INSERT INTO `processed_messages` VALUES ('actions','evt-1','2026-12-26 15:46:40.638746',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('actions','|4711|charge','2026-12-26 15:46:40.638746',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('actions','|refund\\|1','2026-12-26 15:46:40.646527',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('another.consumer','a','2026-12-26 15:46:40.578307',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('batches','evt-1','2026-12-26 15:46:40.685003',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('batches','evt-2','2026-12-26 15:46:40.685003',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('charges','evt-1','2026-12-26 15:46:40.708569',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('charges','|order-1','2026-12-26 15:46:40.708569',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('debits','evt-1','2026-12-26 15:46:40.719560',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,'100',NULL);
INSERT INTO `processed_messages` VALUES ('effects','applied','2026-12-26 15:46:41.397534',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('effects','second key','2026-12-26 15:46:41.488608',NULL,0x01DB0351D2377EB3A4C794CBF57B99AADA07771C317D2C72C0A7BC23AF1CA4,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','dead','2026-12-26 15:46:41.929528',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','evt-1','2026-12-26 15:46:42.131928',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','evt-2','2026-12-26 15:46:42.138277',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','order-1','2026-12-26 15:46:42.134489',7,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','refused','2026-12-26 15:46:42.038449',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','sent','2026-12-26 15:46:41.811542',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('events','|order|1','2026-12-26 15:46:42.138277',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','-170141183460469231731687303715884105728','2026-12-26 15:46:40.595726',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','-7','2026-12-26 15:46:40.593167',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','0','2026-12-26 15:46:40.587838',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','00abff','2026-12-26 15:46:40.609082',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','01937f2a-5c3e-7abc-8def-0123456789ab','2026-12-26 15:46:40.613547',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','340282366920938463463374607431768211455','2026-12-26 15:46:40.599744',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','6279746573','2026-12-26 15:46:40.610951',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','A','2026-12-26 15:46:40.545906',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','\\|a','2026-12-26 15:46:40.559319',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a','2026-12-26 15:46:40.542366',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a ','2026-12-26 15:46:40.553557',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a\\\\','2026-12-26 15:46:40.569846',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a\\|b','2026-12-26 15:46:40.565006',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a\\||1|\\\\|01','2026-12-26 15:46:40.625600',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a|b','2026-12-26 15:46:40.617247',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','it''s "quoted"','2026-12-26 15:46:40.571488',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','orders|3|1099511627776','2026-12-26 15:46:40.629931',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','shop|4711|paid','2026-12-26 15:46:40.631794',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx','2026-12-26 15:46:40.586083',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys',0xC3A1,'2026-12-26 15:46:40.555541',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys',0xE697A5E69CACE8AA9E20F09F8E89,'2026-12-26 15:46:40.557720',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('letters','archived','2026-12-26 15:46:41.653512',NULL,0x019995160564410ACC5240942F19BFA8BE4F20038903CF21E5FD0D91CA47ED,'!:discarded:1:1798300001559',NULL);
INSERT INTO `processed_messages` VALUES ('letters','corrected','2026-12-26 15:46:41.551277',9223372036854775807,0x0151A4EBC067C1DCDF64534D35745927848AD1B10DFEF8BF18F5D555911809,'!:given_up:1:1798300001540',NULL);
INSERT INTO `processed_messages` VALUES ('letters','dead','2026-12-26 15:46:41.514634',9223372036854775807,0x01C4E19332EAD4702A77149F3BB763EDBDC6A6FEFA3603C21BC4EA7590013C,'!:given_up:1:1798300001509',NULL);
INSERT INTO `processed_messages` VALUES ('letters','discarded','2026-12-26 15:46:41.661338',NULL,0x0185590B1713841F81A4C3AB0CD3D1F730969D1526A23D2965E947C1B479A0,'!:discarded:1:1798300001614',NULL);
INSERT INTO `processed_messages` VALUES ('letters','marked','2026-12-26 15:46:41.532486',9223372036854775807,0x0124CDD2DE354B7BEADA7156683CC20829EC003D66BBA2C253921EB41D6B08,'!:given_up:1:1798300001523',NULL);
INSERT INTO `processed_messages` VALUES ('letters.actions','action','2026-12-26 15:46:41.577787',9223372036854775807,NULL,'!:given_up:1:1798300001572',NULL);
INSERT INTO `processed_messages` VALUES ('letters.actions','|action|1','2026-12-26 15:46:41.578105',9223372036854775807,NULL,'!:given_up:1:1798300001572',NULL);
INSERT INTO `processed_messages` VALUES ('letters.versions','order-1','2026-12-26 15:46:41.609814',1,NULL,'!2:given_up:1:1798300001588!3:given_up:0:1798300001608',NULL);
INSERT INTO `processed_messages` VALUES ('orders','evt-1','2026-12-26 15:46:40.695514',NULL,0x01845C95EAC6A3A4A67D241B7F7A6F6CC7B5850D2DD6727EF709A1A5CD5530,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('orders','evt-2','2026-12-26 15:46:40.705018',NULL,0x01845C95EAC6A3A4A67D241B7F7A6F6CC7B5850D2DD6727EF709A1A5CD5530,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('parts','evt-1','2026-12-26 15:46:40.702110',NULL,0x01D563C0F927800871510DDC2FB840D126EA44EE9AA38776B9DF8FE54DF846,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('payments','evt-1','2026-12-26 15:46:40.693150',NULL,0x013982CCB142A0A40B12B4000F7BBF49BAD6B83597E38B2427087D09016B40,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('texts','evt-1','2026-12-26 15:46:40.673817',NULL,NULL,'"!:given_up:1:2"',NULL);
INSERT INTO `processed_messages` VALUES ('texts','evt-2','2026-12-26 15:46:40.678897',NULL,NULL,'null',NULL);
INSERT INTO `processed_messages` VALUES ('values','evt-1','2026-12-26 15:46:40.669515',NULL,NULL,0x7B22746F74616C223A31383434363734343037333730393535313631352C2272617465223A302E33303030303030303030303030303030342C226E6F7465223A6E756C6C2C226C696E6573223A7B2261205C22C3A45C225C6E223A7B2250616964223A7B2263656E7473223A2D317D7D2C2262223A2246726565227D7D,NULL);
INSERT INTO `processed_messages` VALUES ('values','|evt-1|1','2026-12-26 15:46:40.669515',NULL,NULL,0x7B22746F74616C223A31383434363734343037333730393535313631352C2272617465223A302E33303030303030303030303030303030342C226E6F7465223A6E756C6C2C226C696E6573223A7B2261205C22C3A45C225C6E223A7B2250616964223A7B2263656E7473223A2D317D7D2C2262223A2246726565227D7D,NULL);
INSERT INTO `processed_messages` VALUES ('versions','order-1','2026-12-26 15:46:40.653624',7,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('versions','order-3','2026-12-26 15:46:40.658591',9223372036854775806,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('versions','order|2','2026-12-26 15:46:40.655777',-5,NULL,NULL,NULL);
CREATE TABLE `processed_messages_archive` (
  `id` bigint(20) NOT NULL AUTO_INCREMENT,
  `consumer` varbinary(255) NOT NULL,
  `message_id` varbinary(1024) NOT NULL,
  `processed_at` timestamp(6) NULL DEFAULT NULL,
  `fingerprint` varbinary(32) DEFAULT NULL,
  `result` mediumblob DEFAULT NULL,
  `archived_at` timestamp(6) NOT NULL DEFAULT current_timestamp(6),
  PRIMARY KEY (`id`),
  KEY `processed_messages_archive_message_id` (`consumer`,`message_id`)
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `processed_messages_archive` VALUES (1,'archived','table|1','2020-01-02 03:04:05.678000',0x01D0E75B092659D05696D20EB3E390D7E0EFF201CE5EE870BF731C3C62063D,'"\\"1\\""','2026-12-26 15:46:40.798492');
INSERT INTO `processed_messages_archive` VALUES (2,'archived','table|2','2020-01-02 03:04:05.678000',0x01E29B322F065F77B7711A721C30851AF8F39A867BC5CC8314C2113DCAA8F1,'"\\"2\\""','2026-12-26 15:46:40.868375');

-- Written by `tests/compat/stored/write.py 1 5681659`. Do not edit.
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
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `processed_messages` VALUES ('actions','evt-1','2026-12-26 11:47:06.691288',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('actions','|4711|charge','2026-12-26 11:47:06.691288',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('actions','|refund\\|1','2026-12-26 11:47:06.701672',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('another.consumer','a','2026-12-26 11:47:06.602528',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('batches','evt-1','2026-12-26 11:47:06.746417',NULL,0xAD57366865126E55649ECB23AE1D48887544976EFEA46A48EB5D85A6EEB4D306,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('batches','evt-2','2026-12-26 11:47:06.746417',NULL,0xAD57366865126E55649ECB23AE1D48887544976EFEA46A48EB5D85A6EEB4D306,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('charges','evt-1','2026-12-26 11:47:06.780260',NULL,0xAD57366865126E55649ECB23AE1D48887544976EFEA46A48EB5D85A6EEB4D306,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('charges','|order-1','2026-12-26 11:47:06.780260',NULL,0xAD57366865126E55649ECB23AE1D48887544976EFEA46A48EB5D85A6EEB4D306,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('debits','evt-1','2026-12-26 11:47:06.786617',NULL,0xAD57366865126E55649ECB23AE1D48887544976EFEA46A48EB5D85A6EEB4D306,'100',NULL);
INSERT INTO `processed_messages` VALUES ('keys','-170141183460469231731687303715884105728','2026-12-26 11:47:06.627747',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','-7','2026-12-26 11:47:06.621419',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','0','2026-12-26 11:47:06.611315',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','00abff','2026-12-26 11:47:06.638999',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','01937f2a-5c3e-7abc-8def-0123456789ab','2026-12-26 11:47:06.661669',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','340282366920938463463374607431768211455','2026-12-26 11:47:06.629712',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','6279746573','2026-12-26 11:47:06.656725',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','A','2026-12-26 11:47:06.558252',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','\\|a','2026-12-26 11:47:06.579136',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a','2026-12-26 11:47:06.550019',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a ','2026-12-26 11:47:06.564044',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a\\\\','2026-12-26 11:47:06.596275',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a\\|b','2026-12-26 11:47:06.585606',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a\\||1|\\\\|01','2026-12-26 11:47:06.674786',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','a|b','2026-12-26 11:47:06.664847',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','it''s "quoted"','2026-12-26 11:47:06.599989',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','orders|3|1099511627776','2026-12-26 11:47:06.678088',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','shop|4711|paid','2026-12-26 11:47:06.681799',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys','xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx','2026-12-26 11:47:06.605612',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys',0xC3A1,'2026-12-26 11:47:06.567432',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('keys',0xE697A5E69CACE8AA9E20F09F8E89,'2026-12-26 11:47:06.572178',NULL,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('orders','evt-1','2026-12-26 11:47:06.761269',NULL,0xFBD2ECF9230FA848E54CB91BC3E1A26F678009A1F87C2C6B00EF2833F56C2DED,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('orders','evt-2','2026-12-26 11:47:06.774828',NULL,0xFBD2ECF9230FA848E54CB91BC3E1A26F678009A1F87C2C6B00EF2833F56C2DED,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('parts','evt-1','2026-12-26 11:47:06.770931',NULL,0xED4DE58CBEB4497FAB94B4E160019A079C9A59CC28BFA84DB318072914DF5F5F,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('payments','evt-1','2026-12-26 11:47:06.753543',NULL,0x3280585521F39D01AA16DBDE811DAAAB72757BF9A636BD1F1ABF6ACD20E6C2BB,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('texts','evt-1','2026-12-26 11:47:06.724552',NULL,NULL,'"!:given_up:1:2"',NULL);
INSERT INTO `processed_messages` VALUES ('texts','evt-2','2026-12-26 11:47:06.731397',NULL,NULL,'null',NULL);
INSERT INTO `processed_messages` VALUES ('values','evt-1','2026-12-26 11:47:06.719590',NULL,NULL,0x7B22746F74616C223A31383434363734343037333730393535313631352C2272617465223A302E33303030303030303030303030303030342C226E6F7465223A6E756C6C2C226C696E6573223A7B2261205C22C3A45C225C6E223A7B2250616964223A7B2263656E7473223A2D317D7D2C2262223A2246726565227D7D,NULL);
INSERT INTO `processed_messages` VALUES ('values','|evt-1|1','2026-12-26 11:47:06.719590',NULL,NULL,0x7B22746F74616C223A31383434363734343037333730393535313631352C2272617465223A302E33303030303030303030303030303030342C226E6F7465223A6E756C6C2C226C696E6573223A7B2261205C22C3A45C225C6E223A7B2250616964223A7B2263656E7473223A2D317D7D2C2262223A2246726565227D7D,NULL);
INSERT INTO `processed_messages` VALUES ('versions','order-1','2026-12-26 11:47:06.704326',7,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('versions','order-3','2026-12-26 11:47:06.717823',9223372036854775806,NULL,NULL,NULL);
INSERT INTO `processed_messages` VALUES ('versions','order|2','2026-12-26 11:47:06.708121',-5,NULL,NULL,NULL);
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
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci ROW_FORMAT=DYNAMIC;
INSERT INTO `processed_messages_archive` VALUES (1,'archived','table|1','2020-01-02 03:04:05.678000',0x6B86B273FF34FCE19D6B804EFF5A3F5747ADA4EAA22F1D49C01E52DDB7875B4B,'"\\"1\\""','2026-12-26 11:47:06.852437');
INSERT INTO `processed_messages_archive` VALUES (2,'archived','table|2','2020-01-02 03:04:05.678000',0xD4735E3A265E16EEE03F59718B9B5D03019C07D8B6C51F90DA3A666EEC13AB35,'"\\"2\\""','2026-12-26 11:47:06.896928');

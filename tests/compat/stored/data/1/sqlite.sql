-- Written by `tests/compat/stored/write.py 1 5681659`. Do not edit.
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
INSERT INTO processed_messages VALUES('actions','evt-1','2026-12-26 11:47:07.462',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('actions','|4711|charge','2026-12-26 11:47:07.462',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('actions','|refund\|1','2026-12-26 11:47:07.469',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('another.consumer','a','2026-12-26 11:47:07.273',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('batches','evt-1','2026-12-26 11:47:07.589',NULL,X'ad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306',NULL);
INSERT INTO processed_messages VALUES('batches','evt-2','2026-12-26 11:47:07.589',NULL,X'ad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306',NULL);
INSERT INTO processed_messages VALUES('charges','evt-1','2026-12-26 11:47:07.635',NULL,X'ad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306',NULL);
INSERT INTO processed_messages VALUES('charges','|order-1','2026-12-26 11:47:07.635',NULL,X'ad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306',NULL);
INSERT INTO processed_messages VALUES('debits','evt-1','2026-12-26 11:47:07.639',NULL,X'ad57366865126e55649ecb23ae1d48887544976efea46a48eb5d85a6eeb4d306','100');
INSERT INTO processed_messages VALUES('keys','-170141183460469231731687303715884105728','2026-12-26 11:47:07.342',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','-7','2026-12-26 11:47:07.330',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','0','2026-12-26 11:47:07.309',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','00abff','2026-12-26 11:47:07.378',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','01937f2a-5c3e-7abc-8def-0123456789ab','2026-12-26 11:47:07.402',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','340282366920938463463374607431768211455','2026-12-26 11:47:07.361',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','6279746573','2026-12-26 11:47:07.393',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','A','2026-12-26 11:47:07.150',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','\|a','2026-12-26 11:47:07.207',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a','2026-12-26 11:47:07.140',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a ','2026-12-26 11:47:07.161',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a\\','2026-12-26 11:47:07.243',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a\|b','2026-12-26 11:47:07.218',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a\||1|\\|01','2026-12-26 11:47:07.422',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','a|b','2026-12-26 11:47:07.413',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','it''s "quoted"','2026-12-26 11:47:07.262',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','orders|3|1099511627776','2026-12-26 11:47:07.430',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','shop|4711|paid','2026-12-26 11:47:07.445',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx','2026-12-26 11:47:07.293',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','á','2026-12-26 11:47:07.173',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('keys','日本語 🎉','2026-12-26 11:47:07.185',NULL,NULL,NULL);
INSERT INTO processed_messages VALUES('orders','evt-1','2026-12-26 11:47:07.610',NULL,X'fbd2ecf9230fa848e54cb91bc3e1a26f678009a1f87c2c6b00ef2833f56c2ded',NULL);
INSERT INTO processed_messages VALUES('orders','evt-2','2026-12-26 11:47:07.623',NULL,X'fbd2ecf9230fa848e54cb91bc3e1a26f678009a1f87c2c6b00ef2833f56c2ded',NULL);
INSERT INTO processed_messages VALUES('parts','evt-1','2026-12-26 11:47:07.617',NULL,X'ed4de58cbeb4497fab94b4e160019a079c9a59cc28bfa84db318072914df5f5f',NULL);
INSERT INTO processed_messages VALUES('payments','evt-1','2026-12-26 11:47:07.599',NULL,X'3280585521f39d01aa16dbde811daaab72757bf9a636bd1f1abf6acd20e6c2bb',NULL);
INSERT INTO processed_messages VALUES('texts','evt-1','2026-12-26 11:47:07.553',NULL,NULL,'"!:given_up:1:2"');
INSERT INTO processed_messages VALUES('texts','evt-2','2026-12-26 11:47:07.578',NULL,NULL,'null');
INSERT INTO processed_messages VALUES('values','evt-1','2026-12-26 11:47:07.541',NULL,NULL,'{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES('values','|evt-1|1','2026-12-26 11:47:07.541',NULL,NULL,'{"total":18446744073709551615,"rate":0.30000000000000004,"note":null,"lines":{"a \"ä\"\n":{"Paid":{"cents":-1}},"b":"Free"}}');
INSERT INTO processed_messages VALUES('versions','order-1','2026-12-26 11:47:07.489',7,NULL,NULL);
INSERT INTO processed_messages VALUES('versions','order-3','2026-12-26 11:47:07.528',9223372036854775806,NULL,NULL);
INSERT INTO processed_messages VALUES('versions','order|2','2026-12-26 11:47:07.507',-5,NULL,NULL);
CREATE TABLE processed_messages_archive (
  id           integer PRIMARY KEY,
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL,
  fingerprint  blob,
  result       text,
  archived_at  text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now'))
);
INSERT INTO processed_messages_archive VALUES(1,'archived','table|1','2020-01-02 03:04:05.678',X'6b86b273ff34fce19d6b804eff5a3f5747ada4eaa22f1d49c01e52ddb7875b4b','"\"1\""','2026-12-26 11:47:07.664');
INSERT INTO processed_messages_archive VALUES(2,'archived','table|2','2020-01-02 03:04:05.678',X'd4735e3a265e16eee03f59718b9b5d03019c07d8b6c51f90da3a666eec13ab35','"\"2\""','2026-12-26 11:47:07.694');
CREATE INDEX processed_messages_processed_at ON processed_messages (consumer, processed_at);
CREATE INDEX processed_messages_archive_message_id ON processed_messages_archive (consumer, message_id);
COMMIT;

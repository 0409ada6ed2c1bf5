CREATE TABLE accounts (
  id    text   PRIMARY KEY,
  cents bigint NOT NULL DEFAULT 0
);
INSERT INTO accounts (id) VALUES ('alice'), ('bob');

CREATE TABLE ledger (
  account text   NOT NULL,
  cents   bigint NOT NULL
);

CREATE TABLE rejected_payments (
  payload     bytea       NOT NULL,
  reason      text        NOT NULL,
  rejected_at timestamptz NOT NULL DEFAULT now()
);

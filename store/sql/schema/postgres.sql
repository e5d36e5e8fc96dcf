-- Creates the tables of the SQL store in PostgreSQL. Run it once, in an empty database, before the first start:
--
--   stan-admin tables postgres | psql -v ON_ERROR_STOP=1 -d nss_db
--
-- Table and column names are fixed. You may change indexes, storage parameters and tablespaces.

-- The identity and global state of the streaming server. One row.
CREATE TABLE ServerInfo (
    uniquerow INTEGER DEFAULT 1,
    id VARCHAR(1024),
    proto BYTEA,
    version INTEGER,
    PRIMARY KEY (uniquerow)
);

CREATE TABLE Clients (
    id VARCHAR(1024),
    hbinbox TEXT,
    proto BYTEA,
    PRIMARY KEY (id)
);

CREATE TABLE Channels (
    id INTEGER,
    name VARCHAR(1024) NOT NULL,
    maxseq BIGINT DEFAULT 0,
    maxmsgs INTEGER DEFAULT 0,
    maxbytes BIGINT DEFAULT 0,
    maxage BIGINT DEFAULT 0,
    deleted BOOL DEFAULT FALSE,
    PRIMARY KEY (id)
);
CREATE INDEX Idx_ChannelsName ON Channels (name);

-- id is the channel ID. data holds the whole encoded message, as it is delivered to subscribers.
CREATE TABLE Messages (
    id INTEGER,
    seq BIGINT,
    timestamp BIGINT,
    size INTEGER,
    data BYTEA,
    PRIMARY KEY (id, seq)
);
CREATE INDEX Idx_MsgsTimestamp ON Messages (timestamp);

CREATE TABLE Subscriptions (
    id INTEGER,
    subid BIGINT,
    lastsent BIGINT DEFAULT 0,
    proto BYTEA,
    deleted BOOL DEFAULT FALSE,
    PRIMARY KEY (id, subid)
);

CREATE TABLE SubsPending (
    subid BIGINT,
    row BIGINT,
    seq BIGINT DEFAULT 0,
    lastsent BIGINT DEFAULT 0,
    pending BYTEA,
    acks BYTEA,
    PRIMARY KEY (subid, row)
);
CREATE INDEX Idx_SubsPendingSeq ON SubsPending (seq);

-- The lock that names the streaming server using this database. One row.
CREATE TABLE StoreLock (
    uniquerow INTEGER DEFAULT 1,
    id VARCHAR(30),
    tick BIGINT DEFAULT 0,
    PRIMARY KEY (uniquerow)
);

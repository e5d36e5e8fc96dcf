-- Creates the tables of the SQL store in MySQL or MariaDB. Run it once, in an empty database, before the first start:
--
--   CREATE DATABASE nss_db CHARACTER SET utf8mb4;
--   stan-admin tables mysql | mysql nss_db
--
-- Table and column names are fixed. You may change indexes, engines and partitions, but the engine must support
-- transactions. The database's max_allowed_packet must be more than twice the size of the largest message.

-- The identity and global state of the streaming server. One row.
CREATE TABLE ServerInfo (
    uniquerow INT DEFAULT 1,
    id VARCHAR(1024),
    proto LONGBLOB,
    version INTEGER,
    PRIMARY KEY (uniquerow)
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;

CREATE TABLE Clients (
    id VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin,
    hbinbox TEXT,
    proto LONGBLOB,
    PRIMARY KEY (id)
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;

CREATE TABLE Channels (
    id INTEGER,
    name VARCHAR(1024) NOT NULL,
    maxseq BIGINT UNSIGNED DEFAULT 0,
    maxmsgs INTEGER DEFAULT 0,
    maxbytes BIGINT DEFAULT 0,
    maxage BIGINT DEFAULT 0,
    deleted BOOL DEFAULT FALSE,
    PRIMARY KEY (id),
    INDEX Idx_ChannelsName (name(256))
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;

-- id is the channel ID. data holds the whole encoded message, as it is delivered to subscribers.
CREATE TABLE Messages (
    id INTEGER,
    seq BIGINT UNSIGNED,
    timestamp BIGINT,
    size INTEGER,
    data LONGBLOB,
    PRIMARY KEY (id, seq),
    INDEX Idx_MsgsTimestamp (timestamp)
) ENGINE = InnoDB;

CREATE TABLE Subscriptions (
    id INTEGER,
    subid BIGINT UNSIGNED,
    lastsent BIGINT UNSIGNED DEFAULT 0,
    proto LONGBLOB,
    deleted BOOL DEFAULT FALSE,
    PRIMARY KEY (id, subid)
) ENGINE = InnoDB;

CREATE TABLE SubsPending (
    subid BIGINT UNSIGNED,
    `row` BIGINT UNSIGNED,
    seq BIGINT UNSIGNED DEFAULT 0,
    lastsent BIGINT UNSIGNED DEFAULT 0,
    pending LONGBLOB,
    acks LONGBLOB,
    PRIMARY KEY (subid, `row`),
    INDEX Idx_SubsPendingSeq (seq)
) ENGINE = InnoDB;

-- The lock that names the streaming server using this database. One row.
CREATE TABLE StoreLock (
    uniquerow INT DEFAULT 1,
    id VARCHAR(30),
    tick BIGINT UNSIGNED DEFAULT 0,
    PRIMARY KEY (uniquerow)
) ENGINE = InnoDB;

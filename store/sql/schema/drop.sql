-- Drops the tables of the SQL store and all their data. Stop the streaming server first.

DROP TABLE IF EXISTS StoreLock;
DROP TABLE IF EXISTS SubsPending;
DROP TABLE IF EXISTS Subscriptions;
DROP TABLE IF EXISTS Messages;
DROP TABLE IF EXISTS Channels;
DROP TABLE IF EXISTS Clients;
DROP TABLE IF EXISTS ServerInfo;

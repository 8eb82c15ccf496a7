\set password `cat /run/secrets/postgres_app`
CREATE ROLE app LOGIN PASSWORD :'password';
CREATE DATABASE app OWNER app;

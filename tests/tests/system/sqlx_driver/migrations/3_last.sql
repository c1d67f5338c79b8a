INSERT INTO applied VALUES ('last');

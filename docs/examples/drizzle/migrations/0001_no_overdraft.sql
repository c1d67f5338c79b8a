PRAGMA foreign_keys=OFF;--> statement-breakpoint
CREATE TABLE `__new_accounts` (
	`id` integer PRIMARY KEY NOT NULL,
	`balance` integer NOT NULL,
	CONSTRAINT "no_overdraft" CHECK(balance >= 0)
);
--> statement-breakpoint
INSERT INTO `__new_accounts`("id", "balance") SELECT "id", "balance" FROM `accounts`;--> statement-breakpoint
DROP TABLE `accounts`;--> statement-breakpoint
ALTER TABLE `__new_accounts` RENAME TO `accounts`;--> statement-breakpoint
PRAGMA foreign_keys=ON;
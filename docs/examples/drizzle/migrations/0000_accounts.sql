CREATE TABLE `accounts` (
	`id` integer PRIMARY KEY NOT NULL,
	`balance` integer NOT NULL
);
--> statement-breakpoint
CREATE TABLE `transfers` (
	`id` text PRIMARY KEY NOT NULL,
	`source` integer NOT NULL,
	`target` integer NOT NULL,
	`amount` integer NOT NULL,
	FOREIGN KEY (`source`) REFERENCES `accounts`(`id`) ON UPDATE no action ON DELETE cascade,
	FOREIGN KEY (`target`) REFERENCES `accounts`(`id`) ON UPDATE no action ON DELETE cascade
);

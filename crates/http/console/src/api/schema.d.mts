// Generated from openapi.json by `npm run build`. Do not edit.
export interface paths {
    "/v1/activity": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the recent activity of all databases together */
        get: operations["Activity"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/administrators": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the tokens of administrators, without their secrets */
        get: operations["ListAdministrators"];
        put?: never;
        /** Create the token of an administrator, which is shown only once */
        post: operations["CreateAdministrator"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/administrators/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Revoke the token of an administrator */
        delete: operations["RevokeAdministrator"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/audit": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the latest records of the nodes' audit logs */
        get: operations["Audit"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the state of the scheduled backups */
        get: operations["Backups"];
        put?: never;
        /** Start a job that makes a backup now */
        post: operations["BackUp"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/flushes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the flushes, swaps and drops in the archive */
        get: operations["ListFlushes"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/list": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the backups at a destination */
        get: operations["ListBackups"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/schedule": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** End the scheduled backups and the archive */
        delete: operations["RemoveSchedule"];
        options?: never;
        head?: never;
        /** Set or change the backup schedule. Omitted fields keep their values */
        patch: operations["SetSchedule"];
        trace?: never;
    };
    "/v1/cluster": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the nodes and shards */
        get: operations["Cluster"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        /** Name the cluster */
        patch: operations["NameCluster"];
        trace?: never;
    };
    "/v1/databases": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the databases */
        get: operations["List"];
        put?: never;
        /** Create a database and its credentials, which are shown only once */
        post: operations["Create"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show a database with its limits and usage */
        get: operations["Show"];
        put?: never;
        post?: never;
        /** Permanently delete a database and all its data */
        delete: operations["Drop"];
        options?: never;
        head?: never;
        /** Change a database's limits, placement or read level. Omitted fields keep their values */
        patch: operations["Alter"];
        trace?: never;
    };
    "/v1/databases/{name}/activity": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the recent activity of a database */
        get: operations["DatabaseActivity"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the state of a database's backups */
        get: operations["DatabaseBackups"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/endpoints": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show its clients' URLs */
        get: operations["ShowEndpoints"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/env": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Create two credentials, and return them as an application's environment variables */
        post: operations["CreateEnvironment"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/explain": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Explain the latency, fault tolerance and cost of a database's placement */
        get: operations["Explain"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/findings": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the findings about a database */
        get: operations["DatabaseFindings"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/restore": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Start a job that restores the database with this name in the backups */
        post: operations["Restore"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/tokens": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the credentials of a database, without their secrets */
        get: operations["ListTokens"];
        put?: never;
        /** Create a credential, which is shown only once */
        post: operations["CreateToken"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/tokens/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Revoke a credential. Its connections are closed before the response is sent */
        delete: operations["RevokeToken"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/databases/{name}/usage": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show a month's usage of a database */
        get: operations["DatabaseUsage"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/events": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the events of the cluster */
        get: operations["Events"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/explain": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Explain the placement that a new or changed database would get. Changes nothing */
        post: operations["ExplainChange"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/findings": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the findings of `meridian doctor` */
        get: operations["Findings"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/jobs": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the jobs that run, and the last that have ended */
        get: operations["ListJobs"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/jobs/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show a job with its progress */
        get: operations["ShowJob"];
        put?: never;
        post?: never;
        /** Cancel a job */
        delete: operations["CancelJob"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/load": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the current load of the databases and nodes */
        get: operations["Load"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/mutes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the muted checks */
        get: operations["ListMutes"];
        put?: never;
        /** Mute a check for a time */
        post: operations["Mute"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/mutes/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** End the mute of a check */
        delete: operations["Unmute"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Begin to drain a node, which is then removed permanently */
        delete: operations["RemoveNode"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{id}/drain": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Begin to move all replicas off a node */
        post: operations["DrainNode"];
        /** Undo the drain of a node, or a removal that has not ended */
        delete: operations["RestoreNode"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/openapi.json": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** This document */
        get: operations["Document"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/prices": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the price list */
        get: operations["ShowPrices"];
        /** Replace the price list */
        put: operations["SetPrices"];
        post?: never;
        /** Remove the price list */
        delete: operations["RemovePrices"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/regions": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the regions with their public endpoints and round-trip times */
        get: operations["ListRegions"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/regions/{id}/endpoints": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Replace the public endpoints of a region */
        put: operations["SetEndpoints"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/scaling": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the scaling mode and the latest decisions */
        get: operations["Scaling"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        /** Set the scaling mode */
        patch: operations["SetScaling"];
        trace?: never;
    };
    "/v1/session": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show the owner of the token, and its rights */
        get: operations["Session"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/settings": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** List the settings of the cluster */
        get: operations["ListSettings"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/settings/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Change a setting. A webhook is tested first */
        put: operations["SetSetting"];
        post?: never;
        /** Return a setting to its default, or to the nodes' startup settings */
        delete: operations["ResetSetting"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/usage": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Show a month's usage of all databases */
        get: operations["Usage"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
}
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
        /** @description The recent activity of one database, or of all together. */
        Activity: {
            /** @description The largest keys from 64 KB. */
            big_keys: components["schemas"]["BigKey"][];
            /** @description The most called keys of the last 15 to 30 seconds. */
            hot_keys: components["schemas"]["HotKey"][];
            /** @description The nodes that have not answered. Their share is missing. */
            missing: string[];
            /** @description Oldest first. Steps without data are left out. */
            points: components["schemas"]["ActivityPoint"][];
            /** @description `false` if the caller may not see keys: they are null, and a command has only its name. */
            shows_keys: boolean;
            /** @description The slow commands of all processes: the longest execution first, then the newest. */
            slow_log: components["schemas"]["SlowCommand"][];
            /** @description The distance between points. */
            step_seconds: number;
        };
        /** @description The averages of one step. */
        ActivityPoint: {
            /**
             * Format: double
             * @description Open connections.
             */
            clients: number;
            /** @description The most frequent commands, per second. All others are under `other`. */
            commands: {
                [key: string]: number;
            };
            /**
             * Format: double
             * @description All commands.
             */
            commands_per_second: number;
            /**
             * Format: double
             * @description New connections.
             */
            connections_per_second: number;
            /** @description The most frequent error codes, in the same way. */
            errors: {
                [key: string]: number;
            };
            /**
             * Format: double
             * @description Error replies.
             */
            errors_per_second: number;
            /**
             * Format: double
             * @description Evicted keys.
             */
            evictions_per_second: number;
            /**
             * Format: double
             * @description The share of lookups on leaders that found their key, from 0 to 1; null without any.
             */
            hit_rate?: number | null;
            /**
             * Format: double
             * @description Bytes from clients.
             */
            input_bytes_per_second: number;
            /**
             * Format: double
             * @description The number of keys; null like the memory.
             */
            keys?: number | null;
            /**
             * Format: double
             * @description Resends of commands that had met the lock of such a transaction.
             */
            lock_waits_per_second: number;
            /**
             * Format: double
             * @description The memory of one replica; null if a shard has not reported it.
             */
            memory_bytes?: number | null;
            /**
             * Format: double
             * @description Bytes to clients.
             */
            output_bytes_per_second: number;
            /**
             * Format: double
             * @description The median time that a command has waited for its reply; null without any.
             */
            p50_ms?: number | null;
            /**
             * Format: double
             * @description Its 99th percentile.
             */
            p99_ms?: number | null;
            /**
             * Format: double
             * @description Commands that read data.
             */
            reads_per_second: number;
            /**
             * Format: double
             * @description Commands and connections that a quota has rejected.
             */
            throttled_per_second: number;
            /** @description The start of the step, in milliseconds since 1970. */
            time_ms: number;
            /**
             * Format: double
             * @description Their repeated attempts, mostly after a conflict.
             */
            transaction_retries_per_second: number;
            /**
             * Format: double
             * @description Commands, transactions, scripts and pipelines that have run over several shards.
             */
            transactions_per_second: number;
            /**
             * Format: double
             * @description Commands that may change data.
             */
            writes_per_second: number;
        };
        /** @description The token of an administrator, without its secret. */
        Administrator: {
            /** @description When it was created, in RFC 3339. */
            created?: string | null;
            /** @description When it expires. */
            expires?: string | null;
            /** @description The name of its holder. */
            name: string;
            /**
             * @description Its role.
             * @enum {string}
             */
            role: "view" | "backup" | "admin";
        };
        /** @description The tokens of all administrators. */
        Administrators: components["schemas"]["Administrator"][];
        /** @description Settings of a database. Omitted fields keep their values. Limits may stand in `limits` or at the top level. */
        Alteration: {
            /** @description The allowed client networks in CIDR notation. An empty list allows all. */
            allowed_ips?: string[];
            /** @description `false` leaves the database's changes out of the cluster's archive. */
            archive?: boolean;
            /**
             * Format: double
             * @description The cost per calendar month, in the currency of the price list, from which the database raises an alert.
             */
            budget?: number;
            /** @description The rate limit once the budget is spent, in commands per second. 0: the budget only raises an alert. */
            budget_throttle?: number;
            /** @description The burst size of the rate limit, in commands. 0: the same as `commands_per_second`. */
            burst?: number;
            /** @description Commands per day (UTC). */
            commands_per_day?: number;
            /** @description The rate limit. */
            commands_per_second?: number;
            /** @description Concurrent connections. */
            connections?: number;
            /**
             * @description The treatment of commands, transactions and scripts whose keys are on several shards.
             * @enum {string}
             */
            cross_shard?: "atomic" | "unordered" | "refuse";
            /** @description The eviction policy, a value of `maxmemory-policy`. */
            eviction?: string;
            /** @description The limits to set. */
            limits?: components["schemas"]["Limits"];
            /** @description Units of work, of about 10 ns each, for one command, script or transaction. 0: the cluster's settings apply. */
            max_work?: number;
            /** @description Bytes of data on each shard, counted for one replica. */
            memory_bytes?: number;
            /** @description The name of the database. It cannot change. */
            name?: string;
            /** @description The parts of the placement to set. */
            placement?: components["schemas"]["Placement"];
            /** @description The label by which lists and usage are grouped. An empty one removes it. */
            project?: string;
            /** @description The default read level. */
            reads?: string;
            /** @description The maximum size of one command. */
            request_bytes?: number;
            /** @description The recovery point objective: the age that the last good scheduled backup may reach. */
            rpo_seconds?: number;
            /** @description The recovery time objective: the time that the restore test of a scheduled backup may take. */
            rto_seconds?: number;
            /** @description Bytes of data on all shards together, counted for one replica. */
            total_memory_bytes?: number;
        };
        /** @description A command in the audit log of a node. */
        AuditRecord: {
            allowed: boolean;
            command: string;
            database?: string | null;
            error?: string | null;
            /** @description The client's address. */
            from: string;
            /** @description Its place in the hash chain. */
            hash: string;
            /** @description The users, settings or nodes that the command concerns. */
            names?: string[];
            /** @description The node whose log has the record. */
            node?: number;
            /** @description Its number in that log. */
            number: number;
            /** @description `accepted` before the command runs, and then `ok` or `failed`; or `denied`. */
            result: string;
            /** @description By the node's clock, in RFC 3339. */
            time: string;
            /** @description The command has failed, but may have been applied. */
            uncertain?: boolean;
            /** @description Empty if the client has not identified itself. */
            user: string;
            /** @description `redis`, `http`, `grpc` or `signal`. */
            via: string;
        };
        /** @description The latest records of the audit logs. */
        AuditRecords: {
            /** @description The nodes whose logs could not be read, each with the reason. */
            missing: string[];
            /** @description Newest first. */
            records: components["schemas"]["AuditRecord"][];
        };
        /** @description The state of the scheduled backups. Fields that end in `_ms` are durations or Unix times, in milliseconds. */
        BackupStatus: {
            /** @description Why uploads to the archive fail, for one of the shards whose uploads do. */
            archive_error?: string | null;
            /** @description The archive has a gap, and some database has no good backup since. */
            archive_gap: boolean;
            /** @description All databases. Without a schedule, only those with an objective. */
            databases: components["schemas"]["DatabaseBackups"][];
            /** @description Why the destination is not the one that the backups went to, or cannot be reached. */
            destination_error?: string | null;
            /** @description Why the last scheduled backup has failed as a whole, or why its pruning has. */
            error?: string | null;
            /** @description The earlier destinations that still get the archive, until the new one has a backup. */
            former_destinations: string[];
            /**
             * Format: uint64
             * @description The time until the next scheduled backup, if none is running.
             */
            next_in_ms?: number | null;
            /** @description The scheduled backup in progress. */
            running?: components["schemas"]["RunningBackup"] | null;
            /** @description `None` if no backups are scheduled. */
            schedule?: components["schemas"]["ScheduleSummary"] | null;
        };
        /** @description A large key. */
        BigKey: {
            /** @description Its memory in one replica. */
            bytes: number;
            /** @description The name of its database. */
            database: string;
            /** @description The number of its elements. */
            elements: number;
            /** @description The key as text. Control characters and invalid UTF-8 are escaped. */
            key?: string | null;
            /** @description Its exact bytes. */
            key_base64?: string | null;
            /** @description Its numbered database. */
            number: number;
            /** @description The type of its value. */
            type: string;
        };
        /** @description A difference from the desired state that needs an operator. */
        BlockerSummary: {
            database?: string | null;
            /** @description The desired state is reached, except for its redundancy. */
            only_redundancy: boolean;
            /** @description The advice to the operator. */
            remedy: string;
            /** Format: uint32 */
            shard?: number | null;
            /** @description The problem, as a sentence. */
            text: string;
            why: string;
        };
        /** @description A certificate that expires soon. */
        CertificateExpiry: {
            /** @description Days until the certificate expires; negative once it has expired. */
            days: number;
            /** @description Empty for a client's certificate. */
            file: string;
            /** @description `own`, `chain`, `authority` or `client`. */
            role: string;
            /** @description The subject of the certificate. */
            subject: string;
        };
        /** @description A schedule after a change. */
        ChangedSchedule: {
            /** @description `false` after a dry run. */
            applied: boolean;
            /** @description The backups or the protection that the change gives up. */
            losses: string[];
            schedule: components["schemas"]["ScheduleSummary"];
            warnings: string[];
        };
        /** @description The status of the cluster, as in `meridian status --json`. */
        Cluster: {
            /** @description The scheduled backups. */
            backups: components["schemas"]["BackupStatus"];
            /** @description `None` if the meta group has a quorum but no leader yet, or a new one. */
            blockers?: components["schemas"]["BlockerSummary"][] | null;
            /** @description The nodes on which the setting `drills` lets any caller inject faults. */
            breakable: number[];
            /** @description The id of the cluster. */
            cluster: string;
            /** @description The commands that were rejected with `CROSSSLOT`, summed over all processes, the most frequent first. */
            crossslot: components["schemas"]["CrossSlotCount"][];
            /** @description The epoch of the map. */
            epoch: number;
            /** @description The format that all nodes read, and therefore write. */
            format: number;
            /** @description The databases that a restore has closed to their clients. */
            loading: string[];
            /** @description The migrations from a Redis. */
            migrations: {
                /** @description The keys that the current or last copy has written. */
                copied_keys: number;
                /** @description The name of the database. */
                database: string;
                /** @description The bytes of writes that the following side lacks: the database before the cutover, and then the source. */
                lag_bytes: number;
                /** @description The age of the oldest of these writes. */
                lag_ms: number;
                /** @description `psync`, `cluster` or `scan`. */
                method: string;
                /** @description Why the migration does not advance, if it does not. */
                problem?: string | null;
                /** @description The age of these figures. */
                report_age_ms: number;
                /** @description The URL of the source, without a password. */
                source: string;
                /** @description The number of keys at the source. */
                source_keys: number;
                /**
                 * Format: uint64
                 * @description The keys at the source that may lack writes until a rollback copies them; null if they are not counted.
                 */
                stale_keys?: number | null;
                /** @description `copying`, `following`, `pausing`, `demoting`, `cut-over`, `draining`, `promoting` or `rolled-back`. */
                step: string;
            }[];
            /** @description Its name, if an administrator has given it one. */
            name?: string | null;
            /** @description All nodes of the map. */
            nodes: components["schemas"]["NodeSummary"][];
            /** @description The number of processes that admit remote clients without a password, although no setting asks for that. */
            open_processes: number;
            /** @description The databases that are read-only because their migration has ended without a cutover, or after a rollback. */
            read_only: string[];
            /** @description The round trips that the nodes have measured to each other. */
            round_trips: components["schemas"]["RoundTrip"][];
            /** @description All shards, and the meta group. */
            shards: components["schemas"]["ShardSummary"][];
        };
        /** @description The settings of the cluster itself. */
        ClusterPatch: {
            /** @description Its name, of at most 63 characters. An empty one removes it. */
            name: string;
        };
        /** @description A new token of an administrator, which is shown only once. */
        CreatedAdministrator: {
            expires?: string | null;
            /** @description The name of its holder. */
            id: string;
            role: string;
            /** @description The bearer token. */
            token: string;
        };
        /** @description A new database, with one credential for full access and one for reads. */
        CreatedDatabase: {
            /** @description The lines of a `.env` file with these credentials; null if no address for clients is known. */
            dotenv?: string | null;
            /** @description Present and true until a change to the durability `disk` has taken effect. */
            durability_pending?: boolean | null;
            /** @description The public endpoints of its home region. Without a home, those of the first region that has any. */
            endpoints: components["schemas"]["Endpoints"];
            limits: components["schemas"]["Limits"];
            /**
             * Format: uint64
             * @description The memory that all its shards may hold together, to compare `usage.memory_bytes` with; null without a limit.
             */
            memory_limit_bytes?: number | null;
            /** @description Present only during a migration from a Redis. */
            migration?: {
                /** @description The keys that the current or last copy has written. */
                copied_keys: number;
                /** @description The name of the database. */
                database: string;
                /** @description The bytes of writes that the following side lacks: the database before the cutover, and then the source. */
                lag_bytes: number;
                /** @description The age of the oldest of these writes. */
                lag_ms: number;
                /** @description `psync`, `cluster` or `scan`. */
                method: string;
                /** @description Why the migration does not advance, if it does not. */
                problem?: string | null;
                /** @description The age of these figures. */
                report_age_ms: number;
                /** @description The URL of the source, without a password. */
                source: string;
                /** @description The number of keys at the source. */
                source_keys: number;
                /**
                 * Format: uint64
                 * @description The keys at the source that may lack writes until a rollback copies them; null if they are not counted.
                 */
                stale_keys?: number | null;
                /** @description `copying`, `following`, `pausing`, `demoting`, `cut-over`, `draining`, `promoting` or `rolled-back`. */
                step: string;
            } | null;
            /**
             * @description `open`; `loading` while a restore has closed the database to its clients; `following` while it is a copy of a
             *     Redis that is being migrated; or `read-only`.
             */
            mode: string;
            name: string;
            placement: components["schemas"]["Placement"];
            /** @description The label by which lists and usage are grouped; empty if it has none. */
            project: string;
            reads: string;
            slots: {
                /** @description The number of slots that are being migrated. */
                moving: number;
                /** @description The number of shards that own slots of the database. */
                shards: number;
            };
            state: components["schemas"]["DatabaseState"];
            tokens: components["schemas"]["CreatedToken"][];
            /** @description A figure that is unknown is null. */
            usage: {
                /**
                 * Format: uint64
                 * @description The age of the sizes and of `keys`, if a shard has stopped reporting them.
                 */
                age_ms?: number | null;
                /** Format: uint64 */
                commands_per_second?: number | null;
                /** Format: uint64 */
                connections?: number | null;
                /**
                 * Format: uint64
                 * @description The keys that the leaders have read from disk since their replicas were opened.
                 */
                disk_reads?: number | null;
                /** Format: uint64 */
                keys?: number | null;
                /** Format: uint64 */
                memory_bytes?: number | null;
                /**
                 * Format: uint64
                 * @description The part of `memory_bytes` that the leaders have in memory. The rest is only on their disks.
                 */
                resident_bytes?: number | null;
                /**
                 * Format: uint64
                 * @description The size of one replica on disk: the keys in the last snapshot, and the commands in the log since then.
                 */
                storage_bytes?: number | null;
                today?: {
                    commands: number;
                    input_bytes: number;
                    output_bytes: number;
                } | null;
                total?: {
                    commands: number;
                    input_bytes: number;
                    output_bytes: number;
                } | null;
            };
        };
        /** @description A new credential with its secret, which is shown only once. */
        CreatedToken: {
            /** @enum {string} */
            access: "full" | "read-only";
            /**
             * Format: date-time
             * @description When the credential expires.
             */
            expires?: string | null;
            id: string;
            token: string;
        };
        /** @description How often a command was rejected because its keys are on several shards. */
        CrossSlotCount: {
            /** @description The name of the command. */
            command: string;
            /** @description The number of rejections. */
            count: number;
        };
        /** @description A database with its settings and its usage. */
        Database: {
            /** @description Present and true until a change to the durability `disk` has taken effect. */
            durability_pending?: boolean | null;
            /** @description The public endpoints of its home region. Without a home, those of the first region that has any. */
            endpoints: components["schemas"]["Endpoints"];
            limits: components["schemas"]["Limits"];
            /**
             * Format: uint64
             * @description The memory that all its shards may hold together, to compare `usage.memory_bytes` with; null without a limit.
             */
            memory_limit_bytes?: number | null;
            /** @description Present only during a migration from a Redis. */
            migration?: {
                /** @description The keys that the current or last copy has written. */
                copied_keys: number;
                /** @description The name of the database. */
                database: string;
                /** @description The bytes of writes that the following side lacks: the database before the cutover, and then the source. */
                lag_bytes: number;
                /** @description The age of the oldest of these writes. */
                lag_ms: number;
                /** @description `psync`, `cluster` or `scan`. */
                method: string;
                /** @description Why the migration does not advance, if it does not. */
                problem?: string | null;
                /** @description The age of these figures. */
                report_age_ms: number;
                /** @description The URL of the source, without a password. */
                source: string;
                /** @description The number of keys at the source. */
                source_keys: number;
                /**
                 * Format: uint64
                 * @description The keys at the source that may lack writes until a rollback copies them; null if they are not counted.
                 */
                stale_keys?: number | null;
                /** @description `copying`, `following`, `pausing`, `demoting`, `cut-over`, `draining`, `promoting` or `rolled-back`. */
                step: string;
            } | null;
            /**
             * @description `open`; `loading` while a restore has closed the database to its clients; `following` while it is a copy of a
             *     Redis that is being migrated; or `read-only`.
             */
            mode: string;
            name: string;
            placement: components["schemas"]["Placement"];
            /** @description The label by which lists and usage are grouped; empty if it has none. */
            project: string;
            reads: string;
            slots: {
                /** @description The number of slots that are being migrated. */
                moving: number;
                /** @description The number of shards that own slots of the database. */
                shards: number;
            };
            state: components["schemas"]["DatabaseState"];
            /** @description A figure that is unknown is null. */
            usage: {
                /**
                 * Format: uint64
                 * @description The age of the sizes and of `keys`, if a shard has stopped reporting them.
                 */
                age_ms?: number | null;
                /** Format: uint64 */
                commands_per_second?: number | null;
                /** Format: uint64 */
                connections?: number | null;
                /**
                 * Format: uint64
                 * @description The keys that the leaders have read from disk since their replicas were opened.
                 */
                disk_reads?: number | null;
                /** Format: uint64 */
                keys?: number | null;
                /** Format: uint64 */
                memory_bytes?: number | null;
                /**
                 * Format: uint64
                 * @description The part of `memory_bytes` that the leaders have in memory. The rest is only on their disks.
                 */
                resident_bytes?: number | null;
                /**
                 * Format: uint64
                 * @description The size of one replica on disk: the keys in the last snapshot, and the commands in the log since then.
                 */
                storage_bytes?: number | null;
                today?: {
                    commands: number;
                    input_bytes: number;
                    output_bytes: number;
                } | null;
                total?: {
                    commands: number;
                    input_bytes: number;
                    output_bytes: number;
                } | null;
            };
        };
        /** @description The backups of one database. */
        DatabaseBackups: {
            /**
             * Format: uint64
             * @description The age of that backup's snapshot. Without one, the time for which the schedule has covered the database.
             */
            age_ms?: number | null;
            /** @description Its archive has a gap after its last good backup. */
            archive_gap: boolean;
            /** @description The name of its last good backup: the newest that has passed the restore test. */
            backup?: string | null;
            /** @description Why its last copy or test has failed. */
            error?: string | null;
            /**
             * Format: uint64
             * @description The age of its oldest change that is not archived. `None` if it has no archive, or the meta leader has no report
             *     from one of its shards.
             */
            lag_ms?: number | null;
            /**
             * Format: uint64
             * @description If a restore was filling the database at the end of that range, the last time before that restore. Later times
             *     are refused.
             */
            last_open_ms?: number | null;
            /** @description The name of the database. */
            name: string;
            /** @description Empty if all is well. */
            problems: string[];
            /** @description The first and the last time of the latest range without a gap to which it can be restored. */
            restorable_ms?: number[] | null;
            /**
             * Format: uint64
             * @description The recovery point objective.
             */
            rpo_seconds?: number | null;
            /**
             * Format: uint64
             * @description The recovery time objective.
             */
            rto_seconds?: number | null;
            /**
             * Format: uint64
             * @description The duration of that backup's test.
             */
            test_ms?: number | null;
        };
        /** @description The load of a database. */
        DatabaseRates: {
            /**
             * Format: double
             * @description Open connections.
             */
            clients: number;
            /**
             * Format: double
             * @description All commands.
             */
            commands_per_second: number;
            /**
             * Format: double
             * @description New connections.
             */
            connections_per_second: number;
            /**
             * Format: double
             * @description Error replies.
             */
            errors_per_second: number;
            /**
             * Format: double
             * @description Evicted keys.
             */
            evictions_per_second: number;
            /**
             * Format: double
             * @description The share of lookups on leaders that found their key, from 0 to 1; null without any.
             */
            hit_rate?: number | null;
            /**
             * Format: double
             * @description Bytes from clients.
             */
            input_bytes_per_second: number;
            /**
             * Format: double
             * @description The number of keys; null like the memory.
             */
            keys?: number | null;
            /**
             * Format: double
             * @description Resends of commands that had met the lock of such a transaction.
             */
            lock_waits_per_second: number;
            /**
             * Format: double
             * @description The memory of one replica; null if a shard has not reported it.
             */
            memory_bytes?: number | null;
            /** @description The name of the database. */
            name: string;
            /**
             * Format: double
             * @description Bytes to clients.
             */
            output_bytes_per_second: number;
            /**
             * Format: double
             * @description The median time that a command has waited for its reply; null without any.
             */
            p50_ms?: number | null;
            /**
             * Format: double
             * @description Its 99th percentile.
             */
            p99_ms?: number | null;
            /** @description Its project label; empty if it has none. */
            project: string;
            /**
             * Format: double
             * @description Commands that read data.
             */
            reads_per_second: number;
            /**
             * Format: double
             * @description Commands and connections that a quota has rejected.
             */
            throttled_per_second: number;
            /**
             * Format: double
             * @description Their repeated attempts, mostly after a conflict.
             */
            transaction_retries_per_second: number;
            /**
             * Format: double
             * @description Commands, transactions, scripts and pipelines that have run over several shards.
             */
            transactions_per_second: number;
            /**
             * Format: double
             * @description Commands that may change data.
             */
            writes_per_second: number;
        };
        /** @description Whether a database serves its clients. */
        DatabaseState: "ok" | "degraded" | "partly_down" | "down" | "unknown";
        /** @description The usage of one database. */
        DatabaseUsage: {
            /**
             * Format: double
             * @description Its monthly budget.
             */
            budget?: number | null;
            /** @description The database no longer exists. */
            dropped: boolean;
            /** @description The name of the database. */
            name: string;
            /** @description The days or hours with any usage. Empty for the interval `month`. */
            periods: components["schemas"]["PeriodUsage"][];
            /** @description Its project label; empty if it has none. */
            project: string;
            /** @description The usage expected at the end of the month. */
            projected?: components["schemas"]["UsageAmounts"] | null;
            /** @description The usage so far. */
            total: components["schemas"]["UsageAmounts"];
        };
        /** @description The state of one database. */
        DatabaseVerdict: {
            /** @description Its name. */
            name: string;
            /** @description Its state. */
            state: components["schemas"]["DatabaseState"];
        };
        /** @description All databases, or a page of them. */
        Databases: components["schemas"]["Database"][];
        /** @description An OpenAPI document. */
        Document: Record<string, never>;
        /** @description The consequences of draining or removing a node. */
        DrainWarnings: {
            /** @description The redundancy that shards lose. */
            warnings: string[];
        };
        /** @description The address at which clients connect. */
        Endpoint: {
            host: string;
            port: number;
            scheme: string;
            /** @description The URL, without credentials. */
            url: string;
        };
        /** @description The public endpoints of a region. One that is not set is null. */
        Endpoints: {
            /** @description The endpoint for HTTP clients. */
            http?: components["schemas"]["Endpoint"] | null;
            /** @description The endpoint for Redis clients. */
            redis?: components["schemas"]["Endpoint"] | null;
            /** @description The region. It is null for a database without a home, in a cluster without public endpoints. */
            region?: string | null;
        };
        /** @description The connection settings for an application. */
        Environment: {
            /** @description The lines of a `.env` file. */
            dotenv: string;
        };
        /** @description The response to a failed request. */
        Error: {
            error: string;
        };
        /** @description Something that has happened in the cluster. */
        Event: {
            /** @description The first 32 databases that it concerns. */
            databases: string[];
            /** @description Counts from 1. */
            id: number;
            /** @description Such as `leader_changed`, `database_changed`, `backup_ended` or `finding_raised`. */
            kind: string;
            /** @description The nodes that it concerns. */
            nodes: number[];
            /** @description The severity of a finding; null for other events. */
            severity?: components["schemas"]["Severity"] | null;
            /** @description The shards that it concerns. 0 is the meta group. */
            shards: number[];
            /** @description The event as a sentence. */
            text: string;
            /** @description Milliseconds since 1970. */
            time_ms: number;
        };
        /** @description Events, newest first. */
        Events: components["schemas"]["Event"][];
        /** @description The consequences of a placement. */
        Explanation: {
            /** @description The replicas and the traffic between regions. */
            cost: components["schemas"]["PlacementCost"];
            /** @description The effects of losing any one node, and each region. */
            failures: components["schemas"]["FailureEffect"][];
            /** @description The expected latencies for the clients in each region, as the worst case over the shards. */
            latency: components["schemas"]["RegionLatency"][];
            /** @description The nodes of each shard. */
            shards: components["schemas"]["ShardPlacement"][];
            /** @description With the parameter `spread`, the effect of that many shards on each present one. */
            splits?: components["schemas"]["SplitForecast"][] | null;
            /** @description The measured traffic of an existing database in this month. Absent if it is not known. */
            traffic?: components["schemas"]["MeasuredTraffic"] | null;
        };
        /** @description The effect of a failure. */
        FailureEffect: {
            /** @description The database stays available. */
            available: boolean;
            /** @description The effect in words. */
            effect: string;
            /** @description `any one node`, `region NAME`, or with the durability `memory` also `a majority of voters`. */
            loss: string;
        };
        /** @description A problem, with its evidence and its remedy. */
        Finding: {
            /** @description The name of the check, such as `slow_disk`. */
            check: string;
            /** @description The name of the database, if the finding is about one. */
            database?: string | null;
            /** @description The names of the databases that it affects. */
            databases: string[];
            /** @description The observation. */
            evidence: string;
            /** @description The check and the subject, which together identify the finding. */
            id: string;
            /** @description The key that the evidence is about, if the caller may see keys. */
            key_base64?: string | null;
            /**
             * Format: uint64
             * @description The end of its mute, if it is muted.
             */
            muted_until_ms?: number | null;
            /** @description The nodes that it concerns. */
            nodes: number[];
            /** @description The number of further databases that it affects, which `limit` has left out. */
            omitted_databases: number;
            /** @description The advice to the operator. */
            remedy: string;
            /** @description How urgent it is. */
            severity: components["schemas"]["Severity"];
            /** @description The shards that it affects. 0 is the meta group. */
            shards: number[];
            /**
             * Format: uint64
             * @description When the cluster has recorded it, in milliseconds since 1970; null until then, and for advice.
             */
            since_ms?: number | null;
            /** @description The thing that is affected, such as `node 2`. */
            subject: string;
            /** @description The finding in a few words, such as `region fra is down`. */
            title: string;
        };
        /** @description The findings of all checks. */
        Findings: {
            /** @description The time since the checks have run. */
            age_ms: number;
            /** @description The state of each database. */
            databases: components["schemas"]["DatabaseVerdict"][];
            /** @description The worst first, and a cause before its effects. */
            findings: components["schemas"]["Finding"][];
            /** @description There is no finding but advice. */
            healthy: boolean;
            /** @description The findings of muted checks. */
            muted: components["schemas"]["Finding"][];
            /** @description The number of further findings about single databases, which `limit` has left out. */
            omitted: number;
        };
        /** @description A key with many calls, estimated from sampled commands. */
        HotKey: {
            /**
             * Format: double
             * @description Its calls.
             */
            calls_per_second: number;
            /** @description The name of its database. */
            database: string;
            /** @description The key as text. Control characters and invalid UTF-8 are escaped. */
            key?: string | null;
            /** @description Its exact bytes. */
            key_base64?: string | null;
            /**
             * Format: double
             * @description Its share of the database's commands with keys, from 0 to 1.
             */
            share: number;
        };
        /** @description A backup or a restore that the cluster runs. */
        Job: {
            /** @description How often it was given to a node. */
            attempts: number;
            /** @description The name of the backup that it writes or reads. */
            backup?: string | null;
            /** @description The name in the backup of the database that is restored. */
            database?: string | null;
            /** @description When it has ended. */
            ended?: string | null;
            /** @description Why the job, or its last attempt, has failed. */
            error?: string | null;
            /** @description For a restore that has ended half way: the body of the request that finishes it with the same result. */
            finish?: components["schemas"]["NewRestore"] | null;
            id: string;
            /** @description `backup` or `restore`. */
            kind: string;
            /**
             * Format: uint64
             * @description The node that runs it now.
             */
            node?: number | null;
            /** @description Warnings, and the settings and users that were restored or left out. */
            notes: string[];
            /** @description Set while it runs. */
            progress?: components["schemas"]["JobProgress"] | null;
            /** @description The body of the request, with its defaults. */
            request: components["schemas"]["JobBody"];
            /** @description When the job was requested. */
            requested: string;
            /** @description The time to which the archive is replayed. */
            restored_to?: string | null;
            /** @description Set once it is done. */
            result?: components["schemas"]["JobTally"] | null;
            /** @description `queued`, `running`, `done`, `failed` or `cancelled`. */
            state: string;
        };
        JobBody: components["schemas"]["NewBackup"] | components["schemas"]["NewRestore"];
        JobProgress: {
            /** @description The database that the job works on. */
            database?: string | null;
            /** @description The keys that this phase has done; bytes while it is `replaying`. */
            done: number;
            /** @description `preparing`, `copying`, `verifying`, `replaying` or `restoring`. */
            phase: string;
            /**
             * Format: uint64
             * @description An estimate of all of them, if there is one.
             */
            total?: number | null;
        };
        JobTally: {
            /** @description The size of the backup's files. */
            bytes: number;
            /** @description The keys that a restore has skipped because they had expired. */
            expired: number;
            /** @description The keys that a restore has skipped because the database has their names. */
            kept: number;
            /** @description The keys that were copied, or that the last attempt has written. */
            keys: number;
        };
        /** @description The jobs that run, and the last that have ended. The newest request comes first. */
        Jobs: components["schemas"]["Job"][];
        /** @description The limits of a database. 0 is no limit. */
        Limits: {
            /** @description The allowed client networks in CIDR notation. An empty list allows all. */
            allowed_ips?: string[];
            /** @description `false` leaves the database's changes out of the cluster's archive. */
            archive?: boolean;
            /**
             * Format: double
             * @description The cost per calendar month, in the currency of the price list, from which the database raises an alert.
             */
            budget?: number;
            /** @description The rate limit once the budget is spent, in commands per second. 0: the budget only raises an alert. */
            budget_throttle?: number;
            /** @description The burst size of the rate limit, in commands. 0: the same as `commands_per_second`. */
            burst?: number;
            /** @description Commands per day (UTC). */
            commands_per_day?: number;
            /** @description The rate limit. */
            commands_per_second?: number;
            /** @description Concurrent connections. */
            connections?: number;
            /**
             * @description The treatment of commands, transactions and scripts whose keys are on several shards.
             * @enum {string}
             */
            cross_shard?: "atomic" | "unordered" | "refuse";
            /** @description The eviction policy, a value of `maxmemory-policy`. */
            eviction?: string;
            /** @description Units of work, of about 10 ns each, for one command, script or transaction. 0: the cluster's settings apply. */
            max_work?: number;
            /** @description Bytes of data on each shard, counted for one replica. */
            memory_bytes?: number;
            /** @description The maximum size of one command. */
            request_bytes?: number;
            /** @description The recovery point objective: the age that the last good scheduled backup may reach. */
            rpo_seconds?: number;
            /** @description The recovery time objective: the time that the restore test of a scheduled backup may take. */
            rto_seconds?: number;
            /** @description Bytes of data on all shards together, counted for one replica. */
            total_memory_bytes?: number;
        };
        /** @description The current load. */
        Load: {
            /** @description All databases, the busiest first. */
            databases: components["schemas"]["DatabaseRates"][];
            /** @description All nodes. */
            nodes: components["schemas"]["NodeLoad"][];
            /** @description The figures are the averages of this many seconds. */
            seconds: number;
            /** @description All databases together, also if their list is shortened. */
            total: components["schemas"]["Rates"];
        };
        /** @description The bytes that a database has received, and those that it has sent between regions. */
        MeasuredTraffic: {
            /** @description Bytes of its clients' commands. */
            input_bytes: number;
            /** @description Bytes between regions, after compression. */
            region_bytes: number;
        };
        /** @description A check whose findings are not reported. */
        Mute: {
            /** @description The name of the check. */
            check: string;
            /** @description Only the findings about this database are muted; null: all. */
            database?: string | null;
            /** @description The administrator's note. */
            reason: string;
            /** @description The end, in milliseconds since 1970. */
            until_ms: number;
        };
        /** @description The mutes in force. */
        Mutes: components["schemas"]["Mute"][];
        /** @description The token of a new administrator. */
        NewAdministrator: {
            /**
             * Format: uint64
             * @description Its lifetime. Without one, it does not expire.
             */
            expires_in_seconds?: number | null;
            /** @description The name of its holder: letters, digits and `-_.@`. */
            name: string;
            /**
             * @description Its role.
             * @enum {string}
             */
            role: "view" | "backup" | "admin";
        };
        /** @description A backup to make now. */
        NewBackup: {
            /** @description The names of the databases. The default is all. */
            databases?: string[];
            /** @description A folder that all nodes share, or `s3://BUCKET/PREFIX`. The default is the schedule's. */
            destination?: string | null;
            /** @description Encrypts the backup with the nodes' `backup_key_file`. The default is true if they have one. */
            encrypt?: boolean | null;
            /**
             * Format: uint64
             * @description The limit in bytes per second.
             */
            rate?: number | null;
        };
        /** @description Settings of a database. Omitted fields keep their values. Limits may stand in `limits` or at the top level. */
        NewDatabase: {
            /** @description The allowed client networks in CIDR notation. An empty list allows all. */
            allowed_ips?: string[];
            /** @description `false` leaves the database's changes out of the cluster's archive. */
            archive?: boolean;
            /**
             * Format: double
             * @description The cost per calendar month, in the currency of the price list, from which the database raises an alert.
             */
            budget?: number;
            /** @description The rate limit once the budget is spent, in commands per second. 0: the budget only raises an alert. */
            budget_throttle?: number;
            /** @description The burst size of the rate limit, in commands. 0: the same as `commands_per_second`. */
            burst?: number;
            /** @description Commands per day (UTC). */
            commands_per_day?: number;
            /** @description The rate limit. */
            commands_per_second?: number;
            /** @description Concurrent connections. */
            connections?: number;
            /**
             * @description The treatment of commands, transactions and scripts whose keys are on several shards.
             * @enum {string}
             */
            cross_shard?: "atomic" | "unordered" | "refuse";
            /** @description The eviction policy, a value of `maxmemory-policy`. */
            eviction?: string;
            /** @description The limits to set. */
            limits?: components["schemas"]["Limits"];
            /** @description Units of work, of about 10 ns each, for one command, script or transaction. 0: the cluster's settings apply. */
            max_work?: number;
            /** @description Bytes of data on each shard, counted for one replica. */
            memory_bytes?: number;
            /** @description The name of the database. It cannot change. */
            name: string;
            /** @description The parts of the placement to set. */
            placement?: components["schemas"]["Placement"];
            /** @description The label by which lists and usage are grouped. An empty one removes it. */
            project?: string;
            /** @description The default read level. */
            reads?: string;
            /** @description The maximum size of one command. */
            request_bytes?: number;
            /** @description The recovery point objective: the age that the last good scheduled backup may reach. */
            rpo_seconds?: number;
            /** @description The recovery time objective: the time that the restore test of a scheduled backup may take. */
            rto_seconds?: number;
            /** @description Bytes of data on all shards together, counted for one replica. */
            total_memory_bytes?: number;
        };
        /** @description The public endpoints of a region. One that is left out is removed. */
        NewEndpoints: {
            /** @description An `http://` or `https://` URL. */
            http?: string | null;
            /** @description A `redis://` or `rediss://` URL. */
            redis?: string | null;
        };
        /** @description Mutes a check for a time, or replaces its mute. */
        NewMute: {
            /** @description The name of the check. */
            check: string;
            /** @description Mutes only the findings about this database. */
            database?: string | null;
            /** @description The duration, at most 366 days. */
            for_seconds: number;
            /** @description A note for other administrators. */
            reason?: string | null;
        };
        /** @description The restore of one database. */
        NewRestore: {
            /** @description Another name for the restored database. */
            as?: string | null;
            /** @description A time with its zone, such as `2026-12-25T09:00:00Z`, or `latest`. */
            at?: string | null;
            /** @description The name of a backup. Without it, `at` and `before`, the newest data is restored. */
            backup?: string | null;
            /** @description The id of a flush, swap or drop. */
            before?: string | null;
            /** @description The start of a cluster's id, if several share the destination. */
            cluster?: string | null;
            /** @description A folder that all nodes share, or `s3://BUCKET/PREFIX`. The default is the schedule's. */
            destination?: string | null;
            /** @description Restores only the keys that match this pattern of `SCAN`. */
            match?: string | null;
            /** @description The default is `empty`. */
            mode?: components["schemas"]["RestoreMode"];
            /**
             * Format: uint64
             * @description The limit in bytes per second.
             */
            rate?: number | null;
            /** @description Also adds the saved users to an existing database, except revoked ones. */
            users?: boolean;
        };
        /** @description The new value of a setting. */
        NewSetting: {
            /** @description The value, as `meridian config set` takes it. */
            value: string;
        };
        /** @description The options of a new credential. */
        NewToken: {
            /** @description A credential of `default` administers the whole cluster. */
            admin?: boolean;
            /**
             * @description The credential is revoked together with the one that creates it, and expires no later. Without it, that holds only
             *     for one that a token of `default` creates for `default`.
             */
            ends_with_creator?: boolean;
            expires_in_seconds?: number;
            label?: string;
            /** @description Denies the administrative commands of its own database too, such as `ACL SETUSER`. */
            no_admin?: boolean;
            read_only?: boolean;
            /** @description A read-only credential may query indexes, which show it their documents. */
            search?: boolean;
        };
        /** @description The data of a node's replicas, in memory and on disk. */
        NodeData: {
            /** @description All of it. */
            bytes: number;
            /** @description The most that may be in memory. */
            cache_bytes: number;
            /** @description The keys that commands have read from disk since the node started. */
            disk_reads: number;
            /** @description The most that the node may hold: `maxdata`, or else `maxmemory`, or else what its machine has room for. */
            limit_bytes: number;
            /** @description The part that is in memory. */
            resident_bytes: number;
        };
        /** @description The load of a node. */
        NodeLoad: {
            /**
             * Format: double
             * @description The connections of these clients.
             */
            clients?: number | null;
            /**
             * Format: double
             * @description The commands of the clients of its process.
             */
            commands_per_second?: number | null;
            /**
             * Format: uint64
             * @description The data of all its replicas.
             */
            data_bytes?: number | null;
            /**
             * Format: uint64
             * @description The most data that it may hold: `maxdata`, or else `maxmemory`, or else what its machine has room for.
             */
            memory_limit_bytes?: number | null;
            /** @description The id of the node. */
            node: number;
            /** @description Its region. */
            region: string;
            /**
             * @description The node has answered. Otherwise it is down or runs an earlier version: its figures are null, and those of the
             *     databases lack its clients.
             */
            up: boolean;
            /** @description The stages of the writes of the shards that it leads; null if there were none. */
            write_ms?: components["schemas"]["WriteStages"] | null;
        };
        /** @description The status of a node. */
        NodeSummary: {
            /** @description The address for other nodes and for administrators. */
            address: string;
            /**
             * Format: int64
             * @description Days until its node certificate expires; negative once it has expired. `None` without a certificate.
             */
            certificate_days?: number | null;
            /** @description The address for Redis clients; empty if the node serves none. */
            client_address: string;
            /**
             * Format: int64
             * @description How far its wall clock is ahead of those of most nodes, if that is known.
             */
            clock_offset_ms?: number | null;
            /** @description Its data; `None` if that is unknown. */
            data?: components["schemas"]["NodeData"] | null;
            /**
             * Format: uint64
             * @description The free space on the volume of its data directory; `None` if that is unknown.
             */
            disk_free_bytes?: number | null;
            /** @description Its disk has no room for more log. */
            disk_full: boolean;
            /** @description Its disk has not completed a write for seconds. */
            disk_stalled: boolean;
            /**
             * Format: uint64
             * @description The size of that volume.
             */
            disk_total_bytes?: number | null;
            /** @description An administrator has drained the node, or is removing it. */
            drained: boolean;
            /** @description The node is shutting down. */
            draining: boolean;
            /** @description The certificates of its listeners, their authorities and their clients that expire soon, the earliest first. */
            expiring_certificates: components["schemas"]["CertificateExpiry"][];
            /** @description The newest format that the node reads. */
            format: number;
            /** @description The id of the node. */
            id: number;
            /** @description The number of data shards that the node leads. */
            leads: number;
            /** @description Its region. */
            region: string;
            /** @description An administrator is removing the node. */
            removing: boolean;
            /** @description The number of its replicas of data shards. */
            replicas: number;
            /** @description Its files with stray keys, and with keys in which replicas differed. */
            salvage: string[];
            /** @description Other machines can call the node without a secret or a certificate. */
            unprotected: boolean;
            /** @description The node has answered the status call. */
            up: boolean;
            /**
             * Format: uint64
             * @description `None` if the node has not answered.
             */
            uptime_ms?: number | null;
            /** @description The version of its binary. */
            version: string;
            /** @description Its zone. */
            zone: string;
        };
        /** @description The usage of a day or an hour. */
        PeriodUsage: {
            /** @description The number of commands. */
            commands: number;
            /**
             * Format: double
             * @description The cost by the month's price list; null without one.
             */
            cost?: number | null;
            /** @description Bytes from clients. */
            input_bytes: number;
            /**
             * Format: double
             * @description The memory of all replicas.
             */
            memory_gb_hours: number;
            /** @description Bytes to clients. */
            output_bytes: number;
            /** @description Bytes of commands, replies, log entries, snapshots and moves between regions, after compression. */
            region_bytes: number;
            /** @description Its start in RFC 3339. */
            start: string;
            /**
             * Format: double
             * @description The size of all replicas on disk.
             */
            storage_gb_hours: number;
        };
        /** @description Where the replicas of a database should be. */
        Placement: {
            /** @description `auto` or `auto:MIN-MAX`: the cluster splits and merges the database, and `spread` is its present number of shards. */
            auto_spread?: string;
            /**
             * @description With `memory`, the writes of the last 100 ms may be lost if most voters crash or are cut off. Descriptions omit `disk`.
             * @enum {string}
             */
            durability?: "disk" | "memory";
            /** @description The region where writes are fastest; null: none. */
            home?: string | null;
            /** @description Further regions that get a replica for follower reads. */
            read_regions?: string[];
            /** @description The number of exclusive shards; 0: the database shares a shard. Without `auto_spread`, it ends an automatic spread. */
            spread?: number;
            /**
             * @description The failure that the database must survive.
             * @enum {string}
             */
            survive?: "zone" | "region";
            /** @description The number of voters; 0: derived from `survive`. */
            voters?: number;
        };
        /** @description The cost of a placement, as the worst case over the shards. */
        PlacementCost: {
            /** @description The number of replicas, each of which takes memory and disk space. */
            copies: number;
            /** @description The currency of the price list. Without one, this and the following fields are null. */
            currency?: string | null;
            /**
             * Format: double
             * @description The memory and storage of all replicas of a GB of data, per month.
             */
            per_gb_stored?: number | null;
            /**
             * Format: double
             * @description The traffic between regions that a GB of writes causes, if it cannot be compressed.
             */
            per_gb_written?: number | null;
            /** @description The replicas outside the leader's region. Every written byte goes to each of them. */
            remote_copies: number;
        };
        /** @description The price list. An omitted price is 0. A GB is 2^30 bytes. */
        Prices: {
            /** @description The name of the currency, such as USD. */
            currency: string;
            /**
             * Format: double
             * @description The price of a GB from clients.
             */
            input_gb?: number;
            /**
             * Format: double
             * @description The price of a GB of memory for an hour. Every replica counts.
             */
            memory_gb_hour?: number;
            /**
             * Format: double
             * @description The price of a million commands.
             */
            million_commands?: number;
            /**
             * Format: double
             * @description The price of a GB to clients.
             */
            output_gb?: number;
            /**
             * Format: double
             * @description The price of a GB between regions.
             */
            region_gb?: number;
            /**
             * Format: double
             * @description The price of a GB on disk for an hour. Every replica counts.
             */
            storage_gb_hour?: number;
        };
        /** @description The usage of the databases that have one project label. */
        ProjectUsage: {
            /** @description Empty for the databases without a label. */
            project: string;
            /** @description The usage expected at the end of the month. */
            projected?: components["schemas"]["UsageAmounts"] | null;
            /** @description The usage so far. */
            total: components["schemas"]["UsageAmounts"];
        };
        /** @description Averages over all processes. */
        Rates: {
            /**
             * Format: double
             * @description Open connections.
             */
            clients: number;
            /**
             * Format: double
             * @description All commands.
             */
            commands_per_second: number;
            /**
             * Format: double
             * @description New connections.
             */
            connections_per_second: number;
            /**
             * Format: double
             * @description Error replies.
             */
            errors_per_second: number;
            /**
             * Format: double
             * @description Evicted keys.
             */
            evictions_per_second: number;
            /**
             * Format: double
             * @description The share of lookups on leaders that found their key, from 0 to 1; null without any.
             */
            hit_rate?: number | null;
            /**
             * Format: double
             * @description Bytes from clients.
             */
            input_bytes_per_second: number;
            /**
             * Format: double
             * @description The number of keys; null like the memory.
             */
            keys?: number | null;
            /**
             * Format: double
             * @description Resends of commands that had met the lock of such a transaction.
             */
            lock_waits_per_second: number;
            /**
             * Format: double
             * @description The memory of one replica; null if a shard has not reported it.
             */
            memory_bytes?: number | null;
            /**
             * Format: double
             * @description Bytes to clients.
             */
            output_bytes_per_second: number;
            /**
             * Format: double
             * @description The median time that a command has waited for its reply; null without any.
             */
            p50_ms?: number | null;
            /**
             * Format: double
             * @description Its 99th percentile.
             */
            p99_ms?: number | null;
            /**
             * Format: double
             * @description Commands that read data.
             */
            reads_per_second: number;
            /**
             * Format: double
             * @description Commands and connections that a quota has rejected.
             */
            throttled_per_second: number;
            /**
             * Format: double
             * @description Their repeated attempts, mostly after a conflict.
             */
            transaction_retries_per_second: number;
            /**
             * Format: double
             * @description Commands, transactions, scripts and pipelines that have run over several shards.
             */
            transactions_per_second: number;
            /**
             * Format: double
             * @description Commands that may change data.
             */
            writes_per_second: number;
        };
        /** @description A region. */
        Region: {
            /** @description Its public endpoints. */
            endpoints: components["schemas"]["Endpoints"];
            /** @description The name of the region. */
            name: string;
            /** @description The number of its nodes. */
            nodes: number;
            /** @description The round trip to each other region in milliseconds. It is null if no nodes of the two share a shard and answer. */
            round_trips_ms: {
                [key: string]: number | null;
            };
        };
        /** @description Latencies in milliseconds. One is null if a round trip that it depends on has not been measured. */
        RegionLatency: {
            /**
             * Format: double
             * @description A read from the nearest replica.
             */
            follower_read_ms?: number | null;
            /**
             * Format: double
             * @description A read from the leader.
             */
            read_ms?: number | null;
            /** @description The region of the clients. */
            region: string;
            /**
             * Format: double
             * @description A write.
             */
            write_ms?: number | null;
        };
        /** @description All regions. */
        Regions: components["schemas"]["Region"][];
        /** @description The health of a replica. */
        ReplicaHealth: "open" | "stopped" | "closed" | "unknown";
        /** @description The status of a replica. */
        ReplicaSummary: {
            /**
             * Format: uint64
             * @description The index of the last applied log entry.
             */
            applied_index?: number | null;
            /** @description Another voter is further with the search indexes of a database. */
            indexes_behind: boolean;
            /**
             * Format: uint64
             * @description The number of entries that the leader has committed and this replica has not applied.
             */
            lag?: number | null;
            /** @description The replica is the shard's leader. */
            leader: boolean;
            /** @description The node that hosts the replica. */
            node: number;
            /** @description Whether the replica runs. */
            state: components["schemas"]["ReplicaHealth"];
            /** @description The same as the state `stopped`. */
            stopped: boolean;
            /** @description `false` for a learner. */
            voter: boolean;
        };
        /** @description The treatment of the keys that the database has. */
        RestoreMode: "empty" | "missing" | "replace" | "rewind";
        RoundTrip: {
            from: number;
            /** Format: double */
            ms: number;
            to: number;
        };
        /** @description A scheduled backup in progress. */
        RunningBackup: {
            /** @description The time since it began. */
            elapsed_ms: number;
            /** @description Its number. */
            job: number;
            /** @description The node that does the work. */
            node: number;
        };
        /** @description The scaling mode, and the latest decisions. */
        Scaling: {
            /** @description The newest first. */
            decisions: components["schemas"]["ScalingDecision"][];
            /** @description `basic`, `advise`, `on` or `paused`. */
            mode: string;
        };
        /** @description A decision of the cluster about load or memory. */
        ScalingDecision: {
            /**
             * @description `move_database`, `move_replica`, `move_leader`, `split_shard`, `keep_split`, `undo_split`, `merge_shards`, `open_shard` or
             *     `set_mode`.
             */
            action: string;
            /**
             * Format: uint64
             * @description The size of one replica of the data that move.
             */
            bytes?: number | null;
            /** @description The command or script that is its cause, with the key; null for a role that may not see keys. */
            call?: string | null;
            /** @description For a refused split, the name of the unmet condition. */
            condition?: string | null;
            /** @description The name of the database that it is about. */
            database?: string | null;
            /**
             * Format: uint64
             * @description When its action ended; null while that runs.
             */
            ended_ms?: number | null;
            /**
             * Format: uint64
             * @description The node that gives up the replica or the leadership.
             */
            from_node?: number | null;
            /** @description Grows by one with every decision. */
            id: number;
            /** @description `running`, `done`, `cancelled`, `refused`, or `would` in the mode `advise`. */
            outcome: string;
            /**
             * Format: uint32
             * @description The shard that it is about, or that the database leaves.
             */
            shard?: number | null;
            /** @description The action and its reason, for people. */
            text: string;
            /** @description When it was taken, in milliseconds since 1970. */
            time_ms: number;
            /**
             * Format: uint64
             * @description The node that takes it.
             */
            to_node?: number | null;
            /**
             * Format: uint32
             * @description The shard that the database moves to.
             */
            to_shard?: number | null;
        };
        /** @description The settings of scaling. */
        ScalingPatch: {
            /** @description `basic`, `advise`, `on` or `paused`. */
            mode: string;
        };
        /**
         * @description A change of the backup schedule. Omitted fields keep their values. A first schedule is daily, keeps `7d,4w,12mo`, and has
         *     an archive of 7 days.
         */
        SchedulePatch: {
            /** @description Makes the change even if it has `losses`. */
            accept_losses?: boolean | null;
            /**
             * Format: uint64
             * @description How far back a database can be restored to any time; 0 ends the archive.
             */
            archive_seconds?: number | null;
            /** @description The time of day in UTC, as `HH:MM`; null removes it. */
            at?: string | null;
            /** @description A folder that all nodes share, or `s3://BUCKET/PREFIX`. */
            destination?: string | null;
            /** @description Changes nothing, and only returns the result. */
            dry_run?: boolean | null;
            /** @description Encrypts with the nodes' `backup_key_file`. Until it is set, backups are encrypted if they have one. */
            encrypt?: boolean | null;
            /**
             * Format: uint64
             * @description The interval between backups.
             */
            every_seconds?: number | null;
            /** @description The numbers of hourly, daily, weekly and monthly backups to keep, such as `24h,7d,4w,12mo`. */
            keep?: string | null;
        };
        /** @description The backup schedule. */
        ScheduleSummary: {
            /**
             * Format: uint64
             * @description The archive's window, if changes are archived.
             */
            archive_ms?: number | null;
            /** @description The time of day in UTC, as `HH:MM`. */
            at?: string | null;
            /** @description A folder or `s3://BUCKET/PREFIX`. */
            destination: string;
            /** @description The interval between backups. */
            every_ms: number;
            /** @description The retention, such as `7d,4w`. */
            keep: string;
            /** @description The id of the backup key, if backups are encrypted. */
            key?: string | null;
        };
        /** @description The owner of a token, and its rights. */
        Session: {
            /** @description The name of the cluster; null if it has none. */
            cluster_name?: string | null;
            /** @description The database in which the token runs commands; null for the token of an administrator. */
            database?: string | null;
            /** @description The token may read the settings, activity, findings, usage and backups of its database. */
            may_inspect: boolean;
            /** @description The token may list keys. */
            may_scan: boolean;
            /** @description The token may write any key. */
            may_write: boolean;
            /** @description The name of the user or administrator. */
            name: string;
            /** @description `view`, `backup` or `admin`; null for a tenant. */
            role?: string | null;
        };
        /** @description A setting of the whole cluster. */
        Setting: {
            /** @description If the nodes that answer differ, their values by their numbers. */
            by_node: {
                [key: string]: string;
            };
            /** @description The name of the setting. */
            name: string;
            /** @description Where the value comes from. */
            source: components["schemas"]["SettingSource"];
            /** @description The value in force; null if it is unknown, or the nodes differ. A webhook is shown as `(hidden)`. */
            value?: string | null;
        };
        /** @description Where a value comes from. */
        SettingSource: "cluster" | "nodes";
        /** @description The settings of the cluster. */
        Settings: components["schemas"]["Setting"][];
        /** @description How urgent a finding is. */
        Severity: "critical" | "warning" | "advice";
        /** @description The result of the consistency checks of a shard. */
        ShardConsistency: "equal" | "diverged" | "not_compared";
        /** @description The health of a shard. */
        ShardHealth: "ok" | "few_copies" | "few_regions" | "down" | "diverged";
        /** @description The nodes that hold the replicas of a shard. */
        ShardPlacement: {
            /**
             * Format: uint64
             * @description Its leader.
             */
            leader?: number | null;
            /** @description Its read replicas. */
            readers: number[];
            /** @description The id of the shard. */
            shard: number;
            /** @description Its voters. */
            voters: number[];
        };
        /** @description The status of a shard, or of the meta group. */
        ShardSummary: {
            /**
             * Format: uint64
             * @description The time since the last full check in which all replicas were equal.
             */
            checked_age_ms?: number | null;
            /**
             * Format: uint64
             * @description The leader's commit index.
             */
            committed_index?: number | null;
            /** @description The result of its consistency checks. */
            consistency: components["schemas"]["ShardConsistency"];
            /** @description The number of voters that are known to work. */
            copies: number;
            /** @description The number of voters that the placement asks for. */
            copies_wanted: number;
            /** @description The number of its databases, also if their list is shortened. */
            database_count: number;
            /** @description The names of the databases that have slots on the shard. */
            databases: string[];
            /** @description The nodes whose replicas have diverged. */
            diverged: number[];
            /** @description The id of the shard. */
            id: number;
            /**
             * Format: uint64
             * @description The number of keys on the leader.
             */
            keys?: number | null;
            /**
             * Format: uint64
             * @description The leader, if a quorum follows it.
             */
            leader?: number | null;
            /** @description The id as text, or `meta`. */
            name: string;
            /** @description The diverged replicas are being rebuilt. */
            repairing: boolean;
            /** @description The voters and learners. */
            replicas: components["schemas"]["ReplicaSummary"][];
            /** @description Its ranges of slots, both ends included. */
            slots: [
                number,
                number
            ][];
            /** @description Whether the shard is available, and as redundant as its placement asks. */
            state: components["schemas"]["ShardHealth"];
            /**
             * Format: uint64
             * @description The leader's term.
             */
            term?: number | null;
        };
        /** @description An entry of the slow log. */
        SlowCommand: {
            /** @description The address of its client; empty if it is unknown, or the caller may not see keys. */
            client: string;
            /** @description Its words, shortened as in SLOWLOG. Control characters and invalid UTF-8 are escaped. */
            command: string[];
            /** @description The name of its database. */
            database: string;
            /**
             * @description How long its client has waited, including replication and the other commands of a pipeline. The same as
             *     `execution_us` if only that is known.
             */
            duration_us: number;
            /**
             * Format: uint64
             * @description How long it has occupied its shard; null if that was less than 10 ms.
             */
            execution_us?: number | null;
            /** @description The process that served the client. */
            process: string;
            /** @description When it ended, to a second, in milliseconds since 1970. */
            time_ms: number;
        };
        /** @description The predicted effect of splitting one shard, from a sample of its commands. */
        SplitForecast: {
            /**
             * Format: double
             * @description The work of its busiest part, as a share of its present work; null if it has had too few commands.
             */
            busiest_share?: number | null;
            /** @description The command or script that is the cause, with the key; null for a role that may not see keys. */
            call?: string | null;
            /** @description The name of the condition that the split would not meet. */
            condition?: string | null;
            /** @description The id of the shard. */
            shard: number;
            /** @description The verdict, for people. */
            text: string;
        };
        /** @description A backup at the destination. */
        StoredBackup: {
            /** @description When it was begun, in RFC 3339. */
            begun?: string | null;
            databases: components["schemas"]["StoredCopy"][];
            /** @description Why it is damaged or unreadable. */
            error?: string | null;
            name: string;
            /** @description The schedule has made it. */
            scheduled: boolean;
            /** @description `complete`; `partial` if it lacks a database; `extra` if only some were due; `damaged`, `unreadable` or `incomplete`. */
            state: string;
        };
        /** @description Backups, newest first. */
        StoredBackups: components["schemas"]["StoredBackup"][];
        /** @description The copy of one database in a backup. */
        StoredCopy: {
            bytes: number;
            encrypted: boolean;
            keys: number;
            name: string;
            /** @description The time of its snapshot, in RFC 3339. */
            taken: string;
            /** @description It has passed a restore test. */
            tested: boolean;
        };
        /** @description A flush, swap or drop in the archive. */
        StoredFlush: {
            database: string;
            /** @description The value for the field `before` of a restore. */
            id: string;
            /**
             * Format: uint64
             * @description The keys that it has deleted or exchanged, if they are known.
             */
            keys?: number | null;
            /** @description `flushall`, `flushdb`, `swapdb`, `drop`, or `rewind` if a restore has emptied the database. */
            kind: string;
            numbered_databases: number[];
            /** @description Milliseconds since 1970. */
            time_ms: number;
        };
        /** @description Flushes, swaps and drops, newest first. */
        StoredFlushes: components["schemas"]["StoredFlush"][];
        /** @description A credential without its secret. */
        Token: {
            /**
             * @description Whether the credential may write.
             * @enum {string}
             */
            access: "full" | "read-only";
            /** @description Whether the credential administers the whole cluster. */
            admin: boolean;
            /**
             * Format: date-time
             * @description When the credential was created.
             */
            created?: string | null;
            /**
             * Format: date-time
             * @description When the credential expires.
             */
            expires?: string | null;
            /** @description The name of the user. */
            id: string;
            /** @description The purpose of the credential. */
            label: string;
            /**
             * Format: date-time
             * @description When the credential was last used.
             */
            last_used?: string | null;
            /** @description Whether the credential may query indexes. */
            search: boolean;
        };
        /** @description All credentials of a database. */
        Tokens: components["schemas"]["Token"][];
        /** @description The usage of one month (UTC). */
        Usage: {
            /** @description The currency of the costs; null without a price list. */
            currency?: string | null;
            /** @description The databases by project and name. A name appears again if it was dropped and created anew. */
            databases: components["schemas"]["DatabaseUsage"][];
            /** @description Further databases follow the greatest name that is listed. */
            has_more: boolean;
            /** @description The month, such as 2026-12. */
            month: string;
            /** @description The days or hours of the databases that are not listed, in two sums: those that exist, and the dropped. Empty for the interval `month`. */
            other_periods: components["schemas"]["PeriodUsage"][];
            /** @description The total expected at the end of the month; null unless the month is the current one. */
            projected?: components["schemas"]["UsageAmounts"] | null;
            /** @description The sums of the listed databases per project. */
            projects: components["schemas"]["ProjectUsage"][];
            /** @description The sum of all databases, also those that are not listed. */
            total: components["schemas"]["UsageAmounts"];
        };
        /** @description The quantities that are metered. */
        UsageAmounts: {
            /** @description The number of commands. */
            commands: number;
            /**
             * Format: double
             * @description The cost by the month's price list; null without one.
             */
            cost?: number | null;
            /** @description Bytes from clients. */
            input_bytes: number;
            /**
             * Format: double
             * @description The memory of all replicas.
             */
            memory_gb_hours: number;
            /** @description Bytes to clients. */
            output_bytes: number;
            /** @description Bytes of commands, replies, log entries, snapshots and moves between regions, after compression. */
            region_bytes: number;
            /**
             * Format: double
             * @description The size of all replicas on disk.
             */
            storage_gb_hours: number;
        };
        /** @description The mean time that a log entry spends in each stage, in milliseconds. The stages add up to the whole. */
        WriteStages: {
            /**
             * Format: double
             * @description The execution.
             */
            apply: number;
            /**
             * Format: double
             * @description The wait for the next log entry.
             */
            queue: number;
            /**
             * Format: double
             * @description The further wait for a quorum, which includes the disks of followers.
             */
            replication: number;
            /**
             * Format: double
             * @description The write and sync on the leader's disk.
             */
            sync: number;
        };
    };
    responses: never;
    parameters: never;
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
    Activity: {
        parameters: {
            query?: {
                /** @description 5m (the default), 1h or 24h */
                range?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the recent activity of all databases together */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Activity"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListAdministrators: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the tokens of administrators, without their secrets */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Administrators"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    CreateAdministrator: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewAdministrator"];
            };
        };
        responses: {
            /** @description Create the token of an administrator, which is shown only once */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CreatedAdministrator"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    RevokeAdministrator: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Revoke the token of an administrator */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Audit: {
        parameters: {
            query?: {
                /** @description The most entries: 100 by default, at most 1000 */
                limit?: string;
                /** @description Only those before the `time` of a record */
                before?: string;
                /** @description Only those of this database */
                database?: string;
                /** @description Only those of this node */
                node?: string;
                /** @description Only those of this user */
                user?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the latest records of the nodes' audit logs */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["AuditRecords"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Backups: {
        parameters: {
            query?: {
                /** @description The most entries in each list of databases. All by default */
                limit?: string;
                /** @description Only those of this database */
                database?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the state of the scheduled backups */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupStatus"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    BackUp: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewBackup"];
            };
        };
        responses: {
            /** @description Start a job that makes a backup now */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListFlushes: {
        parameters: {
            query?: {
                /** @description Instead of the schedule's; needs the role admin */
                destination?: string;
                /** @description Only those of this database */
                database?: string;
                /** @description The period, 7 days by default */
                since_seconds?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the flushes, swaps and drops in the archive */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["StoredFlushes"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListBackups: {
        parameters: {
            query?: {
                /** @description Instead of the schedule's; needs the role admin */
                destination?: string;
                /** @description Only those of this database */
                database?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the backups at a destination */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["StoredBackups"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    RemoveSchedule: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description End the scheduled backups and the archive */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    SetSchedule: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["SchedulePatch"];
            };
        };
        responses: {
            /** @description Set or change the backup schedule. Omitted fields keep their values */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ChangedSchedule"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Cluster: {
        parameters: {
            query?: {
                /** @description The most entries in each list of databases. All by default */
                limit?: string;
                /** @description Only the shards of this database */
                database?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the nodes and shards */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Cluster"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    NameCluster: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["ClusterPatch"];
            };
        };
        responses: {
            /** @description Name the cluster */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    List: {
        parameters: {
            query?: {
                /** @description Only those whose name or project contains this text */
                search?: string;
                /** @description The most databases, which are then ordered by name. All by default, in the order of their creation */
                limit?: string;
                /** @description Only those whose name follows this one: the last of the previous page */
                after?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the databases */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Databases"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Create: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewDatabase"];
            };
        };
        responses: {
            /** @description Create a database and its credentials, which are shown only once */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CreatedDatabase"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Show: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show a database with its limits and usage */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Database"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Drop: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Permanently delete a database and all its data */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Alter: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["Alteration"];
            };
        };
        responses: {
            /** @description Change a database's limits, placement or read level. Omitted fields keep their values */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Database"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    DatabaseActivity: {
        parameters: {
            query?: {
                /** @description 5m (the default), 1h or 24h */
                range?: string;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the recent activity of a database */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Activity"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    DatabaseBackups: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the state of a database's backups */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DatabaseBackups"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ShowEndpoints: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show its clients' URLs */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Endpoints"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    CreateEnvironment: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Create two credentials, and return them as an application's environment variables */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Environment"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Explain: {
        parameters: {
            query?: {
                /** @description Also sample its commands for 3 s, and forecast this many shards */
                spread?: string;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Explain the latency, fault tolerance and cost of a database's placement */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Explanation"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    DatabaseFindings: {
        parameters: {
            query?: {
                /** @description The most entries in each list of databases. All by default */
                limit?: string;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the findings about a database */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Findings"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Restore: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewRestore"];
            };
        };
        responses: {
            /** @description Start a job that restores the database with this name in the backups */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListTokens: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the credentials of a database, without their secrets */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Tokens"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    CreateToken: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewToken"];
            };
        };
        responses: {
            /** @description Create a credential, which is shown only once */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CreatedToken"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    RevokeToken: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Revoke a credential. Its connections are closed before the response is sent */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    DatabaseUsage: {
        parameters: {
            query?: {
                /** @description A month such as 2026-12. The default is the current one */
                month?: string;
                /** @description month (the default), day or hour */
                interval?: string;
                /** @description json (the default) or csv */
                format?: string;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show a month's usage of a database */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Usage"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Events: {
        parameters: {
            query?: {
                /** @description The most entries: 100 by default, at most 1000 */
                limit?: string;
                /** @description Only those with a lower id */
                before?: string;
                /** @description Only those of this database */
                database?: string;
                /** @description Only those of this node */
                node?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the events of the cluster */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Events"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ExplainChange: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewDatabase"];
            };
        };
        responses: {
            /** @description Explain the placement that a new or changed database would get. Changes nothing */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Explanation"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Findings: {
        parameters: {
            query?: {
                /** @description The most entries in each list of databases. All by default */
                limit?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the findings of `meridian doctor` */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Findings"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListJobs: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the jobs that run, and the last that have ended */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Jobs"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ShowJob: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show a job with its progress */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    CancelJob: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Cancel a job */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Job"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Load: {
        parameters: {
            query?: {
                /** @description The most entries in each list of databases. All by default */
                limit?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the current load of the databases and nodes */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Load"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListMutes: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the muted checks */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Mutes"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Mute: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewMute"];
            };
        };
        responses: {
            /** @description Mute a check for a time */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Unmute: {
        parameters: {
            query?: {
                /** @description The database that the mute is for */
                database?: string;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description End the mute of a check */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    RemoveNode: {
        parameters: {
            query?: {
                /** @description true: only return the warnings */
                dry_run?: string;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Begin to drain a node, which is then removed permanently */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DrainWarnings"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    DrainNode: {
        parameters: {
            query?: {
                /** @description true: only return the warnings */
                dry_run?: string;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Begin to move all replicas off a node */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DrainWarnings"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    RestoreNode: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Undo the drain of a node, or a removal that has not ended */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Document: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description This document */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Document"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ShowPrices: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the price list */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Prices"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    SetPrices: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["Prices"];
            };
        };
        responses: {
            /** @description Replace the price list */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Prices"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    RemovePrices: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Remove the price list */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListRegions: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the regions with their public endpoints and round-trip times */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Regions"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    SetEndpoints: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewEndpoints"];
            };
        };
        responses: {
            /** @description Replace the public endpoints of a region */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Scaling: {
        parameters: {
            query?: {
                /** @description The most entries: 100 by default, at most 1000 */
                limit?: string;
                /** @description Only those with a lower id */
                before?: string;
                /** @description Only those of this database */
                database?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the scaling mode and the latest decisions */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Scaling"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    SetScaling: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["ScalingPatch"];
            };
        };
        responses: {
            /** @description Set the scaling mode */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Session: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show the owner of the token, and its rights */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Session"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ListSettings: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description List the settings of the cluster */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Settings"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    SetSetting: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NewSetting"];
            };
        };
        responses: {
            /** @description Change a setting. A webhook is tested first */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    ResetSetting: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Return a setting to its default, or to the nodes' startup settings */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
    Usage: {
        parameters: {
            query?: {
                /** @description A month such as 2026-12. The default is the current one */
                month?: string;
                /** @description month (the default), day or hour */
                interval?: string;
                /** @description json (the default) or csv */
                format?: string;
                /** @description Only those whose name or project contains this text */
                search?: string;
                /** @description The most databases that are listed, chosen in the order of their names. All by default */
                limit?: string;
                /** @description Only those whose name follows this one: the greatest of the previous page */
                after?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Show a month's usage of all databases */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Usage"];
                };
            };
            /** @description The request failed */
            default: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Error"];
                };
            };
        };
    };
}

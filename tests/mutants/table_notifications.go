package main

// notificationMutants returns bugs in how Redis clients learn of writes and of failed nodes.
func notificationMutants() []*mutant {
	return []*mutant{
		{
			name:    "notifications-end-with-a-restart",
			breaks:  "notify-keyspace-events holds at nodes that restart or join",
			changes: in("internal/redis/resp/notificationclasses.go", `m != nil && m.KeyspaceEvents != ""`, "false"),
			killers: by("./tests/virtual", "TestNotificationsOfWritesOutliveNodes"),
		},
		{
			name:    "notifications-forget-the-type",
			breaks:  "the class of a notification is that of the key's type",
			changes: in("shardkv/internal/watches/events.go", "\t\te.ValueOmitted = false\n", "\t\te.ValueOmitted = false\n\t\te.Type = 0\n"),
			killers: by("./tests/virtual", "TestNotificationsAsRedis"),
		},
		{
			name:    "notifications-end-with-a-take-over",
			breaks:  "a successor inherits notify-keyspace-events",
			changes: in("internal/backup/create.go", "\tr.KeyspaceEvents = s.m.KeyspaceEvents\n", ""),
			killers: by("./cmd/flotilla", "TestSuccessorsInheritKeyspaceNotifications"),
		},
		{
			name:    "dead-node-looks-alive",
			breaks:  "CLUSTER NODES marks a dead node with fail",
			changes: in("internal/redis/resp/internal/finder/replies.go", "case !listed.takesClients():", "case false:"),
			killers: by("./internal/redis/resp", "TestADeadNodeIsListedAsFailed"),
		},
	}
}

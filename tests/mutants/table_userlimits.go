package main

// userLimitMutants returns bugs in the limits of users.
func userLimitMutants() []*mutant {
	const limiter, virtual = "./internal/base/admit/userlimit", "./tests/virtual"
	return []*mutant{
		{
			name:    "user-limits-forget-who-was-served",
			breaks:  "the connections of a user share its rate evenly",
			changes: in("internal/base/admit/userlimit/turns.go", "f.served += int64(w.Commands)", "f.served++"),
			killers: by(limiter, "TestConnectionsShareTheRateEvenly"),
		},
		{
			name:    "user-limits-unlock-default",
			breaks:  "a limit does not change the rights of the default user",
			changes: in("internal/keys/access/user.go", "case keepsInitialRights:", "case keepsInitialRights && false:"),
			killers: by("./internal/keys/access", "TestALimitDoesNotUnlockTheDefaultUser"),
		},
		{
			name:    "user-limits-let-commands-overtake",
			breaks:  "no command of a pipeline overtakes one that the rate has refused",
			changes: in("resp/userlimits.go", `case l.rateFault != "":`, "case false:"),
			killers: by(virtual, "TestARefusedCommandHasNoEffect"),
		},
		{
			name:    "user-limits-delay-renewals",
			breaks:  "an owner survives while its user is above its rate",
			changes: in("shardkv/userlimits.go", "case exemption == requests.Free:", "case false:"),
			killers: by(virtual, "TestRenewalsAndLaterStepsPassTheRate"),
		},
	}
}

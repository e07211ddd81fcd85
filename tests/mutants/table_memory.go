package main

// memoryMutants returns bugs that let a node pass the memory that the kernel allows it, or leave that memory unused.
func memoryMutants() []*mutant {
	const sockets, cgroup, admit = "./internal/flow/sockets", "./internal/flow/cgroup", "./internal/flow/admit"
	return []*mutant{
		{
			name:    "memory-ports-bypass-the-pool",
			breaks:  "the connections of all ports share the pool of socket buffers",
			changes: in("node/listeners.go", "listen: pool.Listen", "listen: new(net.ListenConfig).Listen"),
			killers: by("./node", "TestTheSocketsOfAllPortsCountAgainstTheBudget"),
		},
		{
			name:    "memory-unread-bytes-are-unlimited",
			breaks:  "the pool bounds receive buffers",
			changes: in("internal/flow/sockets/pool.go", "if s.canGrow() {", "if false {"),
			killers: by(sockets, "TestBaseSizesFollowTheLimitAndTheConnections"),
		},
		{
			name:    "memory-unsent-bytes-are-unlimited",
			breaks:  "the pool bounds unsent replies",
			changes: in("internal/flow/sockets/conn.go", "c.socket.limitUnsent(size)", ""),
			killers: by(sockets, "TestBusyConnectionsThatStopStayWithinTheLimit"),
		},
		{
			name:    "memory-distant-clients-get-small-windows",
			breaks:  "a buffer grows with the round-trip time of its link",
			changes: in("internal/flow/sockets/ledger.go", "roundTrip.Microseconds()*bytesPerMicrosecond", "int64(0)"),
			killers: append(by(sockets, "TestADistantSenderGetsALargeWindow"), by(sockets, "TestLongDistantClientsKeepTheirWindows")...),
		},
		{
			name:    "memory-ignores-the-excess-of-sockets",
			breaks:  "what sockets hold beyond their share counts as heap",
			changes: in("internal/flow/admit/gate.go", "bytes += g.options.SocketExcess()", ""),
			killers: by(admit, "TestAnExcessOfSocketsCountsAsHeap"),
		},
		{
			name:    "memory-ignores-memory-high",
			breaks:  "memory.high is a limit",
			changes: in("internal/flow/cgroup/cgroup.go", `"memory.high"`, `"absent"`),
			killers: append(by(admit, "TestMemoryHighNeverRaisesTheBudget"), by(cgroup, "TestLimitsAreFoundInUnusualPlaces")...),
		},
		{
			name:    "memory-ignores-hidden-parents",
			breaks:  "the limit of a hidden parent of version 1 is found",
			changes: in("internal/flow/cgroup/cgroup.go", `"memory.stat"`, `"absent"`),
			killers: by(cgroup, "TestLimitsAreFoundInUnusualPlaces"),
		},
		{
			name:    "memory-ignores-shared-limits",
			breaks:  "a limit that others share lowers the budget",
			changes: in("internal/flow/admit/machine.go", "shared > 0 && shared <", "false && shared <"),
			killers: by(admit, "TestASharedLimitNeverRaisesTheBudget"),
		},
		{
			name:    "memory-ignores-lxc",
			breaks:  "the memory that LXC shows is the limit of the container",
			changes: in("internal/flow/admit/machine.go", "containerBytes = limits.MachineBytes", ""),
			killers: by(admit, "TestTheMemoryThatLXCShowsIsAContainersLimit"),
		},
		{
			name:    "memory-redis-upload-takes-all-at-once",
			breaks:  "a Redis command takes memory only as it arrives",
			changes: in("internal/redis/resp/input.go", "if d.weight <= admit.AllowanceMax {", "if true {"),
			killers: by("./internal/redis/resp", "TestASlowClientDoesNotHoldUpOthers"),
		},
		{
			name:    "memory-grpc-upload-takes-all-at-once",
			breaks:  "a gRPC message takes memory only as it arrives",
			changes: in("internal/flow/admit/admitrpc/receive.go", "if length > admit.AllowanceMax {\n\t\treturn c.readInSteps", "if false {\n\t\treturn c.readInSteps"),
			killers: by(admit+"/admitrpc", "TestASlowClientDoesNotHoldUpOthers"),
		},
		{
			name:    "memory-json-upload-takes-all-at-once",
			breaks:  "a request in JSON takes memory only as it arrives",
			changes: in("internal/etcd/etcdport/body.go", "err = b.arrival.Extend(b.admittedBytes)", "err = b.arrival.Admit(length)"),
			killers: by("./internal/etcd/etcdport", "TestSlowRequestsInJSONDoNotHoldUpOthers"),
		},
		{
			name:    "memory-uploads-take-small-steps",
			breaks:  "a fast client far away uploads without a round trip for each step",
			changes: in("internal/flow/admit/admitrpc/receive.go", "stepBytes = nextStepBytes(bytes, time.Since(began), length)", "_ = began"),
			killers: by(admit+"/admitrpc", "TestADistantClientUploadsNoSlowerThanWithoutAdmission"),
		},
		{
			name:    "memory-without-a-unit-is-silent",
			breaks:  "--memory 0.8 gets a warning",
			changes: in("cmd/flotilla/internal/runcmd/start.go", "warnOfServerSettings(s.options.Logger, c.Flags())", ""),
			killers: by("./cmd/flotilla", "TestCommandsPrintTheirWarnings"),
		},
	}
}

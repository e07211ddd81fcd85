package main

// etcdCrowdMutants returns bugs in the admission of gRPC calls and of the etcd port.
func etcdCrowdMutants() []*mutant {
	return []*mutant{
		{
			name:    "crowd-rpc-reads-body-before-admission",
			breaks:  "a large request waits before its body is read",
			changes: in("internal/flow/admit/admitrpc/receive.go", "if !ok || !isKnown", "if ok || !isKnown"),
			killers: by("./internal/flow/admit/admitrpc", "TestGRPCLetsUsReadTheLengthFirst"),
		},
		{
			name:    "crowd-rpc-allowance-for-each-stream",
			breaks:  "the streams of a connection share its memory allowance",
			changes: in("internal/flow/admit/admitrpc/call.go", "<= int64(allowance) {", "> 0 {"),
			killers: by("./internal/flow/admit/admitrpc", "TestStreamsShareTheAllowance"),
		},
		{
			name:    "crowd-rpc-request-parts-not-counted",
			breaks:  "a request is charged its decoded size, if that exceeds its encoded size",
			changes: in("internal/flow/admit/admitrpc/receive.go", "decodedBytes > body.Len() &&", "false &&"),
			killers: by("./internal/flow/admit/admitrpc", "TestARequestIsChargedItsDecodedSize"),
		},
		{
			name:    "crowd-rpc-unsent-responses-not-counted",
			breaks:  "a client that does not read can be disconnected",
			changes: in("internal/flow/admit/admitrpc/send.go", "\tc.owner.AddPending(bytes)\n", ""),
			killers: by("./internal/flow/admit/admitrpc", "TestAStalledClientIsDisconnectedIfOthersWait"),
		},
		{
			name:    "crowd-rpc-nodes-get-small-windows",
			breaks:  "connections between nodes keep large flow-control windows",
			changes: in("internal/flow/admit/admitrpc/conn.go", "if !s.options.MayBeNode(dialer) {", "if !s.options.MayBeNode(dialer) || true {"),
			killers: by("./internal/flow/admit/admitrpc", "TestADistantNodeIsNoSlowerThanWithoutAdmission"),
		},
		{
			name:    "crowd-etcd-reply-reserves-no-memory",
			breaks:  "a large reply waits for memory",
			changes: in("internal/etcd/etcdport/reply.go", "if !m.reservation.Grow((length - m.grantedBytes) * m.copies) {", "if false {"),
			killers: by("./internal/etcd/etcdport", "TestALargeReplyWaitsForMemory"),
		},
		{
			name:    "crowd-etcd-range-holds-memory-while-waiting",
			breaks:  "a range request holds no reserved memory while it waits",
			changes: in("internal/etcd/etcdport/reply.go", "\tm.release()\n\tm.reservation, err", "\tdefer m.reservation.End()\n\tm.reservation, err"),
			killers: by("./internal/etcd/etcdport", "TestARangeThatOutgrowsItsMemoryStartsOver"),
		},
		{
			name:    "crowd-etcd-each-client-measures-the-range",
			breaks:  "many clients that list the same range learn its size only once",
			changes: in("internal/etcd/etcdport/sizes.go", "} else if size.get() == 0 {", "} else if false {"),
			killers: by("./internal/etcd/etcdport", "TestOnlyOneOfACrowdReadsToLearnTheSize"),
		},
		{
			name:    "crowd-etcd-write-reserves-no-memory",
			breaks:  "a write that returns large values waits for memory",
			changes: in("internal/etcd/virtual/write.go", "if e.memory == nil {", "if true {"),
			killers: by("./internal/etcd/etcdport", "TestALargeReplyWaitsForMemory"),
		},
		{
			name:    "crowd-etcd-events-reserve-no-memory",
			breaks:  "large events wait for memory",
			changes: in("internal/etcd/etcdport/watch.go", "w.memory.ensure(bytes)", "w.memory.ensure(0)"),
			killers: by("./internal/etcd/etcdport", "TestLargeEventsWaitForMemory"),
		},
		{
			name:    "crowd-etcd-json-request-reserves-no-memory",
			breaks:  "a large request in JSON waits for memory",
			changes: in("internal/etcd/etcdport/body.go", "b.refusal = b.requestMemory()", "b.admittedBytes = bodyBytesMax"),
			killers: by("./internal/etcd/etcdport", "TestALargeRequestInJSONWaitsForMemory"),
		},
		{
			name:    "crowd-etcd-renewal-waits-for-memory",
			breaks:  "the renewal of a lease does not wait for memory",
			changes: in("internal/etcd/etcdport/server.go", "[]string{pb.Lease_LeaseKeepAlive_FullMethodName}", "nil"),
			killers: by("./internal/etcd/etcdport", "TestWatchesAreRefusedBeforeLeasesAndLocks"),
		},
		{
			name:    "crowd-etcd-renewal-refused",
			breaks:  "watches leave enough memory for a stream of lease renewals",
			changes: in("internal/etcd/etcdport/server.go", "reserve = s.reserveVitalStream", "reserve = reserveStream"),
			killers: by("./internal/etcd/etcdport", "TestWatchesAreRefusedBeforeLeasesAndLocks"),
		},
	}
}

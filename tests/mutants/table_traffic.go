package main

// trafficMutants returns bugs in the compression of messages between zones.
func trafficMutants() []*mutant {
	const compression = "node/internal/compression/compression.go"
	return []*mutant{
		{
			name:    "compressed-before-the-upgrade",
			breaks:  "a node of 0.6.0 gets no compressed message",
			changes: in("node/internal/traffic/peers.go", "m.Level >= protocol.Level7", "m.Level >= protocol.Level6"),
			killers: by("./node/internal/traffic", "TestWhoGetsCompressedMessages"),
		},
		{
			name:    "compressed-message-exceeds-its-limit",
			breaks:  "a message expands to at most 16 MiB",
			changes: in(compression, "if length > messageBytesMax {", "if length > 2*messageBytesMax {"),
			killers: by("./node/internal/compression", "TestBadMessagesAreRefusedCheaply"),
		},
		{
			name:    "compressed-block-exceeds-its-limit",
			breaks:  "the decoder stops at the size of a block",
			changes: in(compression, ", zstd.WithDecoderMaxMemory(blockBytes)", ""),
			killers: by("./node/internal/compression", "TestBadMessagesAreRefusedCheaply"),
		},
		{
			name:    "compressed-block-leaves-old-bytes",
			breaks:  "an expanded message has no bytes of an earlier one",
			changes: in(compression, "if len(in) != len(out) {", "if len(in) > len(out) {"),
			killers: by("./node/internal/compression", "TestBadMessagesAreRefusedCheaply"),
		},
		{
			name:    "compressed-request-of-a-client",
			breaks:  "a client cannot pass admission with a compressed request",
			changes: in("internal/flow/admit/admitrpc/server.go", "return call.receive(m, decode)", "return call.receiveThenAdmit(m, decode)"),
			killers: by("./tests/virtual", "TestOnlyNodesMayCompress"),
		},
	}
}

package contended

import (
	"bytes"
	"context"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// countingStream counts the stale fetches and bundles that a Go client sends.
type countingStream struct {
	grpc.ClientStream
	load *Load
}

func (l *Load) intercept(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, options...)
	if err != nil {
		return nil, err
	}
	return countingStream{stream, l}, nil
}

func (s countingStream) SendMsg(message any) error {
	batch, _ := message.(*flotillav1.BatchRequest)
	for _, q := range batch.GetRequests() {
		s.load.count(func(n *Counts) { n.addRequest(q) })
	}
	return s.ClientStream.SendMsg(message)
}

// addRequest counts a request. A caller asks for no stale read, and uses only its own name and tally.
func (n *Counts) addRequest(q *flotillav1.Request) {
	names, tallies := 0, 0
	for _, part := range q.GetTxn().GetParts() {
		for _, op := range part.GetOps() {
			if bytes.HasPrefix(op.GetGet().GetKey(), []byte(namePrefix)) {
				names++
			}
			if bytes.HasPrefix(op.GetIncr().GetKey(), []byte(tallyPrefix)) {
				tallies++
			}
		}
	}
	if q.GetConsistency() == flotillav1.Consistency_STALE {
		n.StaleFetches++
	}
	if names > 1 {
		n.ReadBundles++
	}
	if tallies > 1 {
		n.WriteBundles++
	}
}

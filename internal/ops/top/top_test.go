package top

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestATruncatedSampleKeepsTheTopRowsOfEachRanking(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const clients = 6 * RowsMax
		gate := admit.New(admit.Options{Budget: admit.Budget{Bytes: 1 << 30}})
		chatty := gate.Connect(admit.Redis, "chatty:1", nil)
		chatty.SetName("\xff")
		// These requests precede the sample, and must not count.
		chatty.CountRequests(1000)
		time.AfterFunc(time.Millisecond, func() {
			chatty.CountRequests(7)
			for i := range clients {
				owner := gate.Connect(admit.GRPC, fmt.Sprintf("host%d:1", i), nil)
				owner.SetUser("batch")
				owner.CountSent(10)
				owner.Close()
			}
		})
		s, err := NewServer(gate).SampleClients(t.Context(), &flotillav1.SampleClientsRequest{IntervalMs: 1000})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := proto.Marshal(s); err != nil || len(s.Clients) >= clients {
			t.Errorf("got %d clients and the error %v, want a truncated sample that can be encoded", len(s.Clients), err)
		}
		if first := ByRequests.Top(s.Clients, 1)[0]; first.Host != "chatty" || first.Requests != 7 {
			t.Errorf("got %v as the top client by requests, want chatty with 7", first)
		}
		twoNodes := Sum(append(s.Users, s.Users...))
		if first := ByBytes.Top(twoNodes, 1)[0]; first.User != "batch" || first.SentBytes != 2*10*clients || first.Connections != 0 {
			t.Errorf("got %v as the top user by bytes, want batch", first)
		}
	})
}

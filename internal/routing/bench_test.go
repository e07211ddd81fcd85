package routing

import (
	"math/rand/v2"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// BenchmarkCall submits a request and answers it, as at full load: the connection is up, and the output's slices are
// reused.
func BenchmarkCall(b *testing.B) {
	for name, request := range map[string]*flotillav1.Request{"get": get(0), "put": put(0)} {
		b.Run(name, func(b *testing.B) {
			now := time.UnixMilli(1_700_000_000_000)
			r := New(Options{Rand: rand.New(rand.NewPCG(1, 2)).Uint64})
			r.MapChanged(now, testMap(10))
			var out Output
			answer := &flotillav1.Response{Results: []*flotillav1.Result{{}}}
			roundTrip := func() {
				r.Submit(now, &Call{Request: request, Deadline: now.Add(time.Second)})
				r.Take(&out)
				for _, target := range out.Connect {
					r.LinkUp(now, target.Addr)
					r.Take(&out)
				}
				answer.Id = out.Sends[0].Request.GetId()
				answer.Group = 0
				r.Response(now, answer)
				r.Take(&out)
			}
			// The first round trip makes the connection.
			roundTrip()
			b.ReportAllocs()
			for b.Loop() {
				roundTrip()
			}
		})
	}
}

package gossip

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

func TestBlockedUDPIsReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const first, second = "127.0.0.1", "127.0.0.2"
		network := memnet.New()
		network.SetLossRate(first, second, 1)
		t.Cleanup(func() { time.Sleep(time.Minute) }) // Probes outlive their nodes.
		var log syncBuffer
		a := start(t, "1", func(o *Options) {
			o.Network = network.Host(first)
			o.Listen = first + ":7001"
			o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		})
		start(t, "2", func(o *Options) {
			o.Network = network.Host(second)
			o.Listen = second + ":7001"
			o.Join = []string{a.Addr()}
		})
		time.Sleep(2 * udpWindow)
		if !strings.Contains(log.String(), "allow UDP") {
			t.Errorf("no warning in %q", log.String())
		}
	})
}

func TestOnlyLastingUDPFailuresAreReported(t *testing.T) {
	for interval, want := range map[time.Duration]int{time.Second: 2, 5 * time.Second: 0} {
		var log strings.Builder
		now := time.Now()
		w := &logWriter{logger: slog.New(slog.NewTextHandler(&log, nil)), now: func() time.Time { return now }}
		for end := now.Add(15 * time.Minute); now.Before(end); now = now.Add(interval) {
			fmt.Fprintln(w, "[WARN] memberlist: Was able to connect to n2 over TCP but UDP probes failed, network may be misconfigured")
		}
		if got := strings.Count(log.String(), "allow UDP"); got != want {
			t.Errorf("with a failure every %v: %d warnings in 15 minutes, want %d", interval, got, want)
		}
	}
}

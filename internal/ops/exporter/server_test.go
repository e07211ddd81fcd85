package exporter

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

func connected(t *testing.T) (*redistest.Server, *server) {
	redis := redistest.Start(t)
	s, err := connect(t.Context(), remote.Server{Addr: redis.Addr}, "c")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return redis, s
}

// TestOnlyAMarkedServerIsEmptied, also if it got its keys after the export had connected.
func TestOnlyAMarkedServerIsEmptied(t *testing.T) {
	redis, s := connected(t)
	redis.Do(t, "SET", "other", "v")
	if err := s.reset(t.Context(), "c"); err == nil || redis.Do(t, "EXISTS", "other") != ":1\r\n" {
		t.Fatalf("a server with a key of others: %v", err)
	}
	redis.Do(t, "DEL", "other")
	if err := s.reset(t.Context(), "c"); err != nil || strings.Contains(redis.Do(t, "INFO", "commandstats"), "flush") {
		t.Fatalf("an empty server was flushed, or: %v", err)
	}
	redis.Do(t, "SET", "exported", "v")
	if err := s.reset(t.Context(), "c"); err != nil || redis.Do(t, "DBSIZE") != ":1\r\n" {
		t.Fatalf("a server with the mark: %v", err)
	}
}

// TestAServerThatIsNotReadyIsWaitedFor, unlike one that refuses for another reason.
func TestAServerThatIsNotReadyIsWaitedFor(t *testing.T) {
	_, s := connected(t)
	for code, lasts := range map[string]bool{"LOADING": false, "BUSY": false, "BUSYKEY": true} {
		s.commands = append(s.commands, words("EVAL", "return {err='"+code+" text'}", "0"))
		if err := s.flush(t.Context()); err == nil || errors.As(err, new(lastingError)) != lasts {
			t.Errorf("%s: %#v", code, err)
		}
	}
}

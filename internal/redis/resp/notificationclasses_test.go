package resp

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// storedSetting adds a stored notify-keyspace-events to the map of a backend.
type storedSetting struct {
	Backend
	fakeNames
	shardMap atomic.Pointer[shardmap.Map]
	isDown   atomic.Bool
}

func (s *storedSetting) Map() *shardmap.Map { return s.shardMap.Load() }

func (s *storedSetting) StoreSetting(_ context.Context, _, value string) error {
	if s.isDown.Load() {
		return errors.New("no leader")
	}
	m := *s.Map()
	m.Revision++
	m.KeyspaceEvents = value
	s.shardMap.Store(&m)
	return nil
}

func startWithSetting(t *testing.T) (*Server, *storedSetting) {
	setting := new(storedSetting)
	s, _ := startModel(t, 16, func(o *Options) {
		m := *o.Backend.Map()
		setting.shardMap.Store(&m)
		setting.Backend = o.Backend
		o.Backend, o.Names = setting, setting
	})
	return s, setting
}

func TestNotificationClassesAsRedis(t *testing.T) {
	s, _ := startWithSetting(t)
	ours, reference := dial(t, s.Addr().String()), dial(t, startRedis(t))
	values := append(strings.Split(keyevents.Syntax, ""), "KEA", "", "AKEmn", "Kg$xe", "dtexzhsl$g", "mEKntexzhsl$g", "KK", "a", "none", "K E", "Kä")
	for _, value := range values {
		for _, command := range [][]string{{"config", "set", keyevents.Name, value}, {"config", "get", keyevents.Name}} {
			if got, want := ours.do(command...), reference.do(command...); got != want {
				t.Errorf("%s of %q: %q, Redis %q", command[1], value, got, want)
			}
		}
	}
}

// Programs may send such values at each connection, and different ones.
func TestRemovingDefaultLettersNeedsNoConfigGroup(t *testing.T) {
	s, setting := startWithSetting(t)
	c := dial(t, s.Addr().String())
	setting.isDown.Store(true)
	for _, value := range []string{"xE", "", "gxKE"} {
		c.expect("+OK\r\n", "config", "set", keyevents.Name, value)
		c.expect(array(keyevents.Name, value), "config", "get", keyevents.Name)
	}

	// Another node has stored a value, and its announcement has overtaken the map.
	setting.isDown.Store(false)
	s.pubsub.Broadcast(keyevents.Name, []byte("AKE "+itoa(int64(setting.Map().Revision+1))))
	c.expect("+OK\r\n", "config", "set", keyevents.Name, "Ex")
	if got := setting.Map().KeyspaceEvents; got != "xE" {
		t.Errorf("the cluster stores %q, want xE", got)
	}
}

func TestTheNewestNotificationClassesApply(t *testing.T) {
	s, setting := startWithSetting(t)
	c := dial(t, s.Addr().String())
	want := func(value string) {
		t.Helper()
		c.expect(array(keyevents.Name, value), "config", "get", keyevents.Name)
	}
	c.expect("+OK\r\n", "config", "set", keyevents.Name, "KEA")
	revision := int64(setting.Map().Revision)

	// Two announcements overtake the map and each other.
	s.pubsub.Broadcast(keyevents.Name, []byte("hK "+itoa(revision+2)))
	s.pubsub.Broadcast(keyevents.Name, []byte("lK "+itoa(revision+1)))
	want("hK")
	for _, step := range [][2]string{{"lK", "hK"}, {"hK", "hK"}, {"AKE", "AKE"}} {
		setting.StoreSetting(t.Context(), keyevents.Name, step[0])
		want(step[1])
	}

	setting.isDown.Store(true)
	c.expect("+OK\r\n", "config", "set", keyevents.Name, "KEA")
	if got := c.do("config", "set", "hz", "77", keyevents.Name, ""); !strings.HasPrefix(got, "-UNKNOWN") {
		t.Errorf("a change without the config group got %q, want an unknown outcome", got)
	}
	want("AKE")
	c.expect(array("hz", "10"), "config", "get", "hz")
}

package finder

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// fakeConn is a connection whose commands are words. Each begins with its slot, or is "multi".
type fakeConn struct {
	redirects Redirects
	// sentAt is the time of the last pipeline.
	sentAt time.Time
	client Client
	// isBulk is true if the client sends a large pipeline.
	isBulk bool
	// late is what arrives during the next AwaitPipeline.
	late string
	// commands is the current pipeline, and current is the index of the command that is being decided.
	commands []Command
	current  int
	// received counts all commands.
	received int64
}

func (c *fakeConn) IsAlone() bool            { return len(c.commands) == 1 }
func (c *fakeConn) ReceivedEnd() int64       { return c.received }
func (c *fakeConn) Client() Client           { return c.client }
func (c *fakeConn) Later() iter.Seq[Command] { return slices.Values(c.commands[c.current+1:]) }

func (c *fakeConn) AwaitPipeline() bool {
	c.receive(c.late)
	c.late = ""
	return !c.isBulk
}

func (c *fakeConn) receive(pipeline string) {
	for word := range strings.FieldsSeq(pipeline) {
		text, _, _ := strings.Cut(word, ":")
		slot, err := strconv.Atoi(text)
		if err != nil {
			slot = NoSlot
		}
		c.received++
		c.commands = append(c.commands, Command{Args: [][]byte{[]byte(word)}, Slot: slot, IsPlain: slot != NoSlot, End: c.received})
	}
}

// send returns the indexes of the commands of a pipeline that get MOVED. What follows a bar arrives late.
func (c *fakeConn) send(r *Topology, pipeline string) (moved []int) {
	c.redirects.RecordWait(time.Since(c.sentAt), time.Since(c.sentAt))
	c.sentAt = time.Now()
	c.commands = nil
	pipeline, c.late, _ = strings.Cut(pipeline, "|")
	c.receive(pipeline)
	for c.current = 0; c.current < len(c.commands); c.current++ {
		if cmd := c.commands[c.current]; c.redirects.Decide(r, cmd, []int{cmd.Slot}, c).Addr != "" {
			moved = append(moved, c.current)
		}
	}
	return moved
}

// repeat sends a pipeline every 100 ms until some of its commands get MOVED, or for a minute.
func (c *fakeConn) repeat(r *Topology, pipeline string) (moved []int, after time.Duration) {
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(100 * time.Millisecond) {
		if moved := c.send(r, pipeline); moved != nil {
			return moved, time.Since(began)
		}
	}
	return nil, 0
}

// settledTopology returns the topology of a node that leads the slots from 8192 on, but not those below.
func settledTopology() *Topology {
	r := topologyAt(3, slotsMap(2), 0b1111, nil)
	time.Sleep(time.Minute)
	return r
}

func TestWhichCommandOfAPipelineGetsTheHint(t *testing.T) {
	goRedis := Client{Library: "go-redis(,go1.26)", Version: "9.24.1"}
	for _, test := range []struct {
		client   Client
		pipeline string
		want     []int
	}{
		{Client{}, "300", []int{0}},
		{Client{}, "9000", nil},
		{Client{}, "0", nil}, // This slot may be lent for long.
		{Client{}, "300 301", nil},
		{goRedis, "9000 300 9000", []int{1}},
		{goRedis, "300 301 300 300 9000 301", []int{3}},
		{goRedis, "300 multi 9000", nil},
		{goRedis, "300 | 300 301", []int{1}},
		{Client{}, "300 | 301", nil},
		{Client{}, "300 | 300", nil},
		{Client{Library: "rueidis", UsesMulti: true}, "300 301", []int{0}},
		{Client{Library: "ioredis", Version: "6.2.0"}, "300 301", []int{0}},
		{Client{Library: "ioredis(bullmq)", Version: "10.0.0"}, "300 301", []int{0}},
		{Client{Library: "ioredis", Version: "6.2.0", UsesMulti: true}, "300 301", nil},
		{Client{Library: "ioredis", Version: "5.8.2"}, "300 301", nil},
		{Client{Library: "ioredis"}, "300 301", nil},
	} {
		bubble.Test(t, func(t *testing.T) {
			c := &fakeConn{client: test.client}
			if got, _ := c.repeat(settledTopology(), test.pipeline); !slices.Equal(got, test.want) {
				t.Errorf("%+v: the commands %v get MOVED", test, got)
			}
		})
	}
}

func TestALargePipelineGetsNoHintBeforeItsEnd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := &fakeConn{client: Client{Library: "rueidis"}, isBulk: true}
		if got, _ := c.repeat(settledTopology(), "300 301"); got != nil {
			t.Errorf("the commands %v get MOVED", got)
		}
	})
}

func TestWhenAHintIsGiven(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, c := settledTopology(), new(fakeConn)
		check := func(what string, want time.Duration) {
			t.Helper()
			if _, got := c.repeat(r, "300"); got != want {
				t.Errorf("%s, the hint comes after %v, want %v", what, got, want)
			}
		}
		check("at first", hintAfter)
		time.Sleep(continueTime)
		check("for a client that does not refresh its map", hintAfter-continueTime)
		time.Sleep(time.Minute)
		check("after a long pause", hintAfter)

		time.Sleep(hintAfter)
		r = topologyAt(3, slotsMap(1), 0b1111, r)
		check("after a move", settleTime)
		time.Sleep(hintAfter)
		r = topologyAt(3, slotsMap(1), 0b1011, r)
		check("after a failure", lendAllTime+noticeSkew)
	})
}

func TestWhatFollowsAHint(t *testing.T) {
	for _, test := range []struct {
		name string
		// later holds what is sent after the pipeline "300:a 300:a" has got its hint, and want what gets MOVED in it.
		later []string
		want  string
	}{
		{"later commands do not overtake it", []string{"301:b 300:b 300:a", "300:c"}, "[[1 2] [0]]"},
		{"nor does the rest of a pipeline of equal commands", []string{"300:a 300:a"}, "[[0 1]]"},
		{"nor does an equal command of a stream", []string{"300:a | 300:a"}, "[[0 1]]"},
		{"a batch that its leader sends back is run", []string{"300:b 300:c", "300:d", "300:b 300:c", "300:d"}, "[[0 1] [0] [] []]"},
		{"a command that its leader sends back is run", []string{"300:a", "300:b"}, "[[] []]"},
	} {
		bubble.Test(t, func(t *testing.T) {
			r, c := settledTopology(), &fakeConn{client: Client{Library: "rueidis"}}
			c.repeat(r, "300:a 300:a")
			var got [][]int
			for _, pipeline := range test.later {
				got = append(got, c.send(r, pipeline))
			}
			if fmt.Sprint(got) != test.want {
				t.Errorf("%s: the commands %v get MOVED, want %s", test.name, got, test.want)
			}
		})
	}
}

func TestACommandThatComesBackOnAnotherConnectionIsRun(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, first, second := settledTopology(), new(fakeConn), new(fakeConn)
		second.send(r, "301")
		first.repeat(r, "300")
		if second.send(r, "300") != nil {
			t.Error("the command gets MOVED again")
		}
		time.Sleep(retryAfter)
		if second.send(r, "301") == nil {
			t.Error("another slot gets no hint")
		}
	})
}

package resp

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// runConsumers lets two consumers of a group wait for entries, and returns all replies.
func runConsumers(t *testing.T, addr string, resp3 bool) (got []string) {
	p := newPair(t, addr, resp3)
	worker, producer := p["a"], p["b"]
	do := func(line string) { got = append(got, producer.do(scriptLine(line)...)) }
	do("flushall")
	do("xgroup create k g $ mkstream")
	for i := range 3 {
		worker.send(array(scriptLine("xreadgroup group g worker count 1 block 0 streams k >")...))
		wait.For(t, "the consumer waits", func() bool { return strings.Contains(producer.do("info", "clients"), "blocked_clients:1") })
		do(fmt.Sprintf("xadd k %d-1 job %d", i+1, i))
		got = append(got, worker.reply())
	}
	do("xack k g 1-1")
	do("xreadgroup group g worker streams k 0")
	do("xreadgroup group g other block 10 streams k >")
	do("xinfo groups k")
	return got
}

func TestConsumersWaitAsAtRedis(t *testing.T) {
	redis := startRedis(t)
	s, _ := startModel(t, 16, nil)
	for _, resp3 := range []bool{false, true} {
		want := runConsumers(t, redis, resp3)
		if got := runConsumers(t, s.Addr().String(), resp3); fmt.Sprintf("%q", got) != fmt.Sprintf("%q", want) {
			t.Errorf("\n ours: %q\nRedis: %q", got, want)
		}
	}
}

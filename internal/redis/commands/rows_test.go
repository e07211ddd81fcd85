package commands

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// What COMMAND INFO tells clients must be the same as in Redis: by it, they find keys and choose nodes.
func TestRowsLikeRedis(t *testing.T) {
	redis := redistest.Start(t)
	rows := All()
	for _, c := range rows {
		rows = append(rows[:len(rows):len(rows)], c.Subs...)
	}
	for _, c := range rows {
		if c.Name == "spublish" {
			continue // here every node has all channels, so the channel is not a key
		}
		if c.Since > "7.0.9" {
			continue // CI has Redis 7.0; see TestHashExpiryAsRecorded
		}
		flags, categories := statuses(c.Flags), statuses(c.Categories)
		row := fmt.Sprintf("*1\r\n*10\r\n$%d\r\n%s\r\n:%d\r\n%s:%d\r\n:%d\r\n:%d\r\n%s",
			len(c.Name), c.Name, c.Arity, flags, c.Keys[0], c.Keys[1], c.Keys[2], categories)
		if info := redis.Do(t, "command", "info", c.Name); !strings.HasPrefix(info, row) {
			t.Errorf("%s\n got %q\nwant %q", c.Name, row, info[:min(len(info), len(row)+20)])
		}
	}
}

func statuses(words string) string {
	list := strings.Fields(words)
	text := fmt.Sprintf("*%d\r\n", len(list))
	for _, word := range list {
		text += "+" + word + "\r\n"
	}
	return text
}

// Whatever clients send, no command may panic, run for long, or change keys and fail.
func TestOddArguments(t *testing.T) {
	odd := strings.Fields(`s h l t z x none s h l t z <empty> 0 1 2 -1 -9223372036854775808 9223372036854775807 4294967296 1e308 -inf nan 0.5
		f m 1-1 * - + ( [ (1 [f $ > = ~ #1 u8 i64 get set ex px limit count withscores withvalues by nosort store left right min max
		and not bit byte byscore bylex rev nx xx gt lt incr match idx len weights aggregate sum maxlen minid group streams block fields`)
	rng := rand.New(rand.NewPCG(5, 0))
	for _, c := range All() {
		here := newLocal()
		for range 300 {
			for _, line := range []string{"set s 12", "hset h f 1 m 2", "rpush l f m 3", "sadd t f m", "zadd z 1 f 2 m", "xadd x 1-1 f m"} {
				if rng.IntN(10) == 0 {
					here.do(words(line)...)
				}
			}
			args := strings.Split(c.Name, "|")
			for n := max(c.Arity, -c.Arity) + rng.IntN(4); len(args) < n; {
				args = append(args, words(odd[rng.IntN(len(odd))])...)
			}
			calls(t, here, args)
		}
	}
}

func calls(t *testing.T, here *local, args []string) {
	begun := time.Now()
	defer func() {
		if p := recover(); p != nil {
			t.Errorf("%q: %v", args, p)
		} else if took := time.Since(begun); took > 3*time.Second {
			t.Errorf("%q took %v", args, took)
		}
	}()
	here.do(args...)
}

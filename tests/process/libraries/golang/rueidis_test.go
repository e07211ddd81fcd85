package golang

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/rueidis"
)

// connectRueidis connects rueidis with default options. With those, it enables client-side caching and probes for a
// Redis Cluster.
func connectRueidis(t *testing.T) rueidis.Client {
	c, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address(0)}})
	must(t, err)
	t.Cleanup(c.Close)
	if c.Mode() != rueidis.ClientModeStandalone {
		t.Fatalf("rueidis is in mode %s on the Redis port, want standalone", c.Mode())
	}
	return c
}

// TestRueidisCache checks that a value is served from the client's cache until it is changed through another node.
func TestRueidisCache(t *testing.T) {
	ctx, _, otherNode := connect(t)
	c := connectRueidis(t)
	for _, price := range []string{"10", "11", "12"} {
		must(t, otherNode.Set(ctx, "price", price, 0).Err())
		// The cache's TTL is longer than ctx, so only an invalidation can end this loop.
		for {
			r := c.DoCache(ctx, c.B().Get().Key("price").Cache(), time.Hour)
			got, err := r.ToString()
			must(t, err)
			if got == price && r.IsCacheHit() {
				break
			}
			if ctx.Err() != nil {
				t.Fatalf("got %s (cached: %t), want %s from the cache", got, r.IsCacheHit(), price)
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
}

func TestRueidis(t *testing.T) {
	ctx, _, otherNode := connect(t)
	c := connectRueidis(t)
	must(t, c.Do(ctx, c.B().Set().Key("name").Value("Ada").ExSeconds(300).Build()).Error())
	if got := otherNode.Get(ctx, "name").Val(); got != "Ada" {
		t.Errorf("the name is %q, want Ada", got)
	}
	must(t, c.Do(ctx, c.B().Hset().Key("user").FieldValue().FieldValue("city", "London").FieldValue("visits", "3").Build()).Error())
	if got, err := c.Do(ctx, c.B().Hgetall().Key("user").Build()).AsStrMap(); err != nil || got["city"] != "London" || got["visits"] != "3" {
		t.Errorf("HGETALL returned %v and error %v, want the fields that were set", got, err)
	}
	var commands rueidis.Commands
	for i := range 100 {
		commands = append(commands, c.B().Set().Key(fmt.Sprint("n:", i)).Value(fmt.Sprint(i)).Build(), c.B().Get().Key(fmt.Sprint("n:", i)).Build())
	}
	for i, r := range c.DoMulti(ctx, commands...) {
		got, err := r.ToString()
		hasWrongValue := i%2 == 1 && got != fmt.Sprint(i/2)
		if err != nil || hasWrongValue {
			t.Errorf("reply %d is %q (error %v), want OK for a SET, and the value just set for a GET", i, got, err)
		}
	}
	script := rueidis.NewLuaScript("return redis.call('INCRBY', KEYS[1], ARGV[1])")
	if n, err := script.Exec(ctx, c, []string{"visits"}, []string{"5"}).AsInt64(); n != 5 || err != nil {
		t.Errorf("the script returned %d and error %v, want 5", n, err)
	}
	messages := make(chan string, 1)
	listenCtx, stop := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() {
		done <- c.Receive(listenCtx, c.B().Subscribe().Channel("news").Build(), func(m rueidis.PubSubMessage) { messages <- m.Message })
	}()
	for otherNode.Publish(ctx, "news", "hello").Val() == 0 && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	if got := <-messages; got != "hello" {
		t.Errorf("the subscriber received %q, want hello", got)
	}
	stop()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("receiving ended with %v, want context.Canceled", err)
	}
}

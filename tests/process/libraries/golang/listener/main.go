// Listener connects rueidis as a Sentinel client whose user has no rule for channels. It exits once CLIENT LIST
// shows that rueidis has subscribed. It asks the server, because rueidis silently continues after a refused subscription.
//
// Run it with REDIS=HOST:PORT, a finder port.
package main

import (
	"context"
	"log"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

func main() {
	ctx := context.Background()
	addr, _, _ := strings.Cut(os.Getenv("REDIS"), ",")
	admin := redis.NewClient(&redis.Options{Addr: addr})
	must(admin.ACLSetUser(ctx, "listener", "on", ">secret", "+@all", "-@dangerous", "+sentinel", "+role").Err())
	_, err := rueidis.NewClient(rueidis.ClientOption{
		InitAddress: []string{addr}, Username: "listener", Password: "secret",
		Sentinel: rueidis.SentinelOption{MasterSet: "mymaster", Username: "listener", Password: "secret"},
	})
	must(err)
	for subscriberPattern := regexp.MustCompile(` sub=[1-9].* user=listener `); ; time.Sleep(10 * time.Millisecond) {
		clients, err := admin.ClientList(ctx).Result()
		must(err)
		if subscriberPattern.MatchString(clients) {
			return
		}
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

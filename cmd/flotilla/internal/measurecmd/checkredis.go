package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/ops/history/redisport"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// redisCheck is the part of flotilla check that uses the Redis ports.
type redisCheck struct {
	isOff bool
	flags cli.RedisFlags
	// login has the TLS configuration, the user and the password for all ports.
	login remote.Server
	ports []redisport.Port
}

// redisPortJSON says how flotilla check has covered the Redis port of a node.
type redisPortJSON struct {
	Node string `json:"node"`
	Addr string `json:"addr"`
	// Ops counts the operations that the port has answered.
	Ops int `json:"ops"`
	// Error says why the port has answered none. It is empty otherwise.
	Error string `json:"error"`
}

func (r *redisCheck) addFlags(flags *pflag.FlagSet) {
	flags.BoolVar(&r.isOff, "no-redis", false, "use only Go clients, and no Redis port")
	flags.StringVar(&r.flags.User, "redis-user", "", "`NAME` of the user at the Redis ports (default: that of the certificate, or default)")
	flags.StringVar(&r.flags.PasswordFile, "redis-password-file", "", "`FILE` with the password for the Redis ports")
}

// loadLogin reads the files that the flags name.
func (r *redisCheck) loadLogin(cluster *admin.Client) error {
	server, err := cluster.RedisServer()
	if err != nil {
		return err
	}
	r.login, err = r.flags.WithCredentials(server)
	return err
}

// addCallers turns half of the plan's clients into clients of the Redis ports, unless no port works. The caller must
// close the result.
func (r *redisCheck) addCallers(ctx context.Context, m *shardmap.Map, plan *history.Plan) *redisport.Clients {
	if !r.isOff {
		ctx, cancel := context.WithTimeout(ctx, admin.ConnectTimeout)
		defer cancel()
		r.ports = redisport.Find(ctx, m, r.login)
	}
	clients := redisport.NewClients(r.ports, plan.Clients/2)
	plan.Callers = clients.Callers
	plan.Clients -= len(clients.Callers)
	return clients
}

// coverage describes each port, given the number of answers on each route.
func (r *redisCheck) coverage(answers map[history.Route]int, hadCallers bool) []redisPortJSON {
	list := make([]redisPortJSON, len(r.ports))
	for i, p := range r.ports {
		list[i] = redisPortJSON{Node: p.Node.Name, Addr: p.Node.RespAddr, Ops: answers[p.Route()]}
		switch {
		case p.Err != nil:
			list[i].Error = admin.OneLine(p.Err) + loginAdvice(p.Err)
		case !hadCallers:
			list[i].Error = "it takes --clients 2 or more"
		case list[i].Ops == 0:
			list[i].Error = "no operation was answered"
		}
	}
	return list
}

// loginAdvice returns a remedy to append to the error of a Redis port, or "".
func loginAdvice(err error) string {
	var refusal *remote.Error
	if errors.As(err, &refusal) && (refusal.Code() == "NOAUTH" || refusal.Code() == "NOPERM") {
		return " (log in with --redis-password-file and --redis-user)"
	}
	return ""
}

// uncoveredShownMax limits the lines about ports that were not covered. In a large cluster, most have the same reason.
const uncoveredShownMax = 5

// printCoverage says which ways into the cluster the verdict covers, and which it does not.
func printCoverage(w io.Writer, result CheckJSON) {
	var uncovered []redisPortJSON
	redisOps := 0
	for _, p := range result.RedisPorts {
		redisOps += p.Ops
		if p.Ops == 0 {
			uncovered = append(uncovered, p)
		}
	}
	redisText := fmt.Sprintf("%d at the Redis ports of %d of %d nodes", redisOps, len(result.RedisPorts)-len(uncovered), len(result.RedisPorts))
	if redisOps == 0 {
		redisText = "no Redis port"
	}
	fmt.Fprintf(w, "flotilla: covered %d operations of Go clients, including %d follower reads, and %s\n",
		result.Ops-result.Unknown-redisOps, result.FollowerReads, redisText)
	for _, p := range uncovered[:min(len(uncovered), uncoveredShownMax)] {
		fmt.Fprintf(w, "flotilla: not covered: the Redis port of %s: %s\n", p.Node, p.Error)
	}
	if hidden := len(uncovered) - uncoveredShownMax; hidden > 0 {
		fmt.Fprintf(w, "flotilla: not covered: %d more Redis ports, which -o json lists\n", hidden)
	}
}

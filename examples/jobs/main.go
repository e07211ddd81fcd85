// Jobs counts the jobs that a queue loses if its servers fail.
//
// Workers push jobs to a list and process them. Kill and restart servers while it runs. A job is lost if its push
// was acknowledged, but no worker has processed it and it is no longer in the queue.
//
//	go run ./examples/jobs --servers 127.0.0.1:7002,127.0.0.1:7012,127.0.0.1:7022          Flotilla
//	go run ./examples/jobs --servers 127.0.0.1:26379,127.0.0.1:26380 --sentinel mymaster   Redis with Sentinel
//	go run ./examples/jobs --servers 127.0.0.1:6379,127.0.0.1:6380 --cluster               Valkey Cluster
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

// A job stays in workingList while a worker processes it. Valkey Cluster needs the common {tag}.
const waitingList, workingList = "{jobs}:waiting", "{jobs}:working"

var ctx = context.Background()

func main() {
	servers := flag.String("servers", "127.0.0.1:7002", "addresses, HOST:PORT[,...]")
	sentinel := flag.String("sentinel", "", "name of the master, if the servers are Sentinels")
	cluster := flag.Bool("cluster", false, "the servers are a Redis or Valkey Cluster")
	duration := flag.Duration("for", 30*time.Second, "how long to push jobs")
	flag.Parse()
	// Do not log failed connections.
	logging.Disable()
	queue := connect(strings.Split(*servers, ","), *sentinel, *cluster)
	if err := queue.Del(ctx, waitingList, workingList).Err(); err != nil {
		log.Fatal(err)
	}
	fmt.Println("Kill servers now, and start them again.")
	// pushedJobs holds the jobs whose push was acknowledged, and doneJobs holds those that were processed.
	var pushedJobs, doneJobs sync.Map
	var doneTwice atomic.Int64
	end := time.Now().Add(*duration)
	var workers sync.WaitGroup
	for worker := range 8 {
		workers.Go(func() {
			for n := 0; time.Now().Before(end); n++ {
				job := fmt.Sprintf("job %d of worker %d", n, worker)
				if err := queue.LPush(ctx, waitingList, job).Err(); err == nil {
					pushedJobs.Store(job, true)
				}
				if n < 100 {
					// Build a backlog first, so that jobs are always waiting.
					continue
				}
				if job, err := queue.LMove(ctx, waitingList, workingList, "RIGHT", "LEFT").Result(); err == nil {
					if _, wasDone := doneJobs.LoadOrStore(job, true); wasDone {
						doneTwice.Add(1)
					}
					queue.LRem(ctx, workingList, 1, job)
				}
			}
		})
	}
	workers.Wait()

	acknowledged, lost := 0, 0
	remaining := append(jobsIn(queue, waitingList), jobsIn(queue, workingList)...)
	for job := range pushedJobs.Range {
		acknowledged++
		if _, isDone := doneJobs.Load(job); !isDone && !slices.Contains(remaining, job.(string)) {
			lost++
		}
	}
	fmt.Printf("%d jobs acknowledged: %d LOST, %d done twice\n", acknowledged, lost, doneTwice.Load())
}

// connect returns a client. It disables retries (MaxRetries: -1), so that a job is not pushed again if the reply is
// lost. Only the cluster client may still push a job twice.
func connect(servers []string, sentinel string, cluster bool) redis.UniversalClient {
	switch {
	case sentinel != "":
		return redis.NewFailoverClient(&redis.FailoverOptions{SentinelAddrs: servers, MasterName: sentinel, MaxRetries: -1})
	case cluster:
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: servers, ClusterStateReloadInterval: time.Second})
	}
	anyNode := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return net.DialTimeout(network, servers[rand.IntN(len(servers))], time.Second)
	}
	return redis.NewClient(&redis.Options{Dialer: anyNode, MaxRetries: -1})
}

// jobsIn returns the jobs in a list. It retries until the servers respond.
func jobsIn(queue redis.UniversalClient, list string) []string {
	for {
		jobs, err := queue.LRange(ctx, list, 0, -1).Result()
		if err == nil {
			return jobs
		}
		fmt.Println("waiting for the servers:", err)
		time.Sleep(time.Second)
	}
}

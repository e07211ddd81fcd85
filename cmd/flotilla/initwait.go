package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// initWaitPause is the time between two looks at the nodes.
const initWaitPause = 500 * time.Millisecond

// initAndWait creates a cluster when all servers have started and none belongs to one, and
// returns when the cluster serves. It may be killed at any point and run again.
//
// It must wait for all servers: one that is missing may belong to a cluster that the others
// have lost with their disks.
func initAndWait(ctx context.Context, g *globals, r *flotillav1.InitRequest, notes io.Writer) (cluster string, err error) {
	servers, err := g.servers()
	if err != nil {
		return "", err
	}
	creds, err := g.credentials()
	if err != nil {
		return "", err
	}
	for told := ""; ; {
		cluster, waits, err := lookForCluster(ctx, g, servers, creds)
		if err != nil {
			return "", err
		}
		if cluster != "" && waits == "" {
			return cluster, nil
		}
		if cluster == "" && waits == "" {
			err := createAt(ctx, g, servers[0], creds, r)
			if status.Code(err) == codes.InvalidArgument || isDenied(err) {
				return "", errors.New(status.Convert(err).Message())
			} else if err != nil {
				waits = "the cluster to be created: " + status.Convert(err).Message() // another init may have been faster
			}
		}
		if waits != "" && waits != told && ctx.Err() == nil {
			fmt.Fprintf(notes, "flotilla: waiting for %s\n", waits)
			told = waits
		}
		select {
		case <-time.After(initWaitPause):
		case <-ctx.Done():
			why := "interrupted while"
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				why = "timed out"
			}
			return "", fmt.Errorf("%s waiting for %s: run the command again", why, cmp.Or(told, "the nodes"))
		}
	}
}

// createAt creates the cluster with server as node 1.
func createAt(ctx context.Context, g *globals, server string, creds credentials.TransportCredentials, r *flotillav1.InitRequest) error {
	conn, err := g.connect(ctx, server, creds)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	_, err = flotillav1.NewClusterClient(conn).Init(ctx, r)
	return err
}

// lookForCluster asks all servers at once. It returns the cluster to which one of them
// belongs, or "" if none does. waits is what the cluster, or its creation, still waits for.
// It fails if the user may not see the status, or if the servers belong to different clusters.
func lookForCluster(ctx context.Context, g *globals, servers []string, creds credentials.TransportCredentials) (cluster, waits string, _ error) {
	states := make([]*flotillav1.ClusterStatus, len(servers))
	errs := make([]error, len(servers))
	var asking sync.WaitGroup
	for i, server := range servers {
		asking.Go(func() {
			conn, err := g.connect(ctx, server, creds)
			if err != nil {
				errs[i] = err
				return
			}
			defer conn.Close()
			ctx, cancel := context.WithTimeout(ctx, statusTimeout)
			defer cancel()
			states[i], err = flotillav1.NewClusterClient(conn).GetStatus(ctx, new(flotillav1.GetStatusRequest))
			if isDenied(err) { // another error means that the node has started and knows no cluster
				errs[i] = errors.New(status.Convert(err).Message())
			}
		})
	}
	asking.Wait()
	if i := slices.IndexFunc(errs, isDenied); i >= 0 {
		return "", "", errs[i]
	}
	if err := checkOneCluster(servers, states); err != nil {
		return "", "", err
	}
	for _, s := range states {
		if s.GetClusterId() == "" {
			continue
		}
		cluster, waits = s.ClusterId, servesNot(s)
		if waits == "" {
			return cluster, "", nil
		}
	}
	if cluster != "" {
		return cluster, waits, nil
	}
	var missing []string
	for _, err := range errs {
		if err != nil {
			missing = append(missing, err.Error())
		}
	}
	return "", strings.Join(missing, "; "), nil
}

// checkOneCluster returns an error if the servers belong to different clusters. Clients that use all of them would
// spread their writes over these clusters.
func checkOneCluster(servers []string, states []*flotillav1.ClusterStatus) error {
	first := slices.IndexFunc(states, func(s *flotillav1.ClusterStatus) bool { return s.GetClusterId() != "" })
	for i, s := range states {
		if id := s.GetClusterId(); id != "" && id != states[first].GetClusterId() {
			return fmt.Errorf("%s and %s belong to different clusters, %s and %s: check --server and their data directories",
				servers[first], servers[i], states[first].GetClusterId(), id)
		}
	}
	return nil
}

// servesNot says why a cluster does not serve all keys yet; "" if it does. Nodes that are
// down do not matter, as long as each group has a leader.
func servesNot(s *flotillav1.ClusterStatus) string {
	for _, group := range s.Groups {
		if group.LeaderNode == 0 || !group.Born {
			return fmt.Sprintf("a leader of group %d", group.Id)
		}
	}
	if s.ConfigNum == 0 {
		return strings.Join(append(s.WaitingFor, "the first groups")[:1], "")
	}
	return ""
}

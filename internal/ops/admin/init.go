package admin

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
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

// InitPollInterval is the interval at which InitAndWait polls the servers.
const InitPollInterval = 500 * time.Millisecond

// InitAndWait creates a cluster once all servers have started, unless one of them already belongs to a cluster. It
// returns the cluster's ID when the cluster serves. It may be killed at any point and run again.
//
// It creates a cluster only after all servers have responded. A missing one may belong to a cluster that the others
// have forgotten because they lost their disks.
func (c *Client) InitAndWait(ctx context.Context, r *flotillav1.InitRequest, stderr io.Writer) (cluster string, err error) {
	servers, err := c.Servers()
	if err != nil {
		return "", err
	}
	creds, err := c.credentials()
	if err != nil {
		return "", err
	}
	for printed := ""; ; {
		cluster, waitingFor, err := c.findCluster(ctx, servers, creds, r.ClusterName, stderr)
		if err != nil {
			return "", err
		}
		if cluster != "" && waitingFor == "" {
			return cluster, nil
		}
		if cluster == "" && waitingFor == "" {
			err := c.createAt(ctx, servers[0], creds, r, stderr)
			if status.Code(err) == codes.InvalidArgument || IsDenied(err) {
				return "", refusals.Plain(err)
			} else if err != nil {
				waitingFor = "the cluster to be created: " + status.Convert(err).Message() // Another init may have been faster.
			}
		}
		if waitingFor != "" && waitingFor != printed && ctx.Err() == nil {
			fmt.Fprintf(stderr, "flotilla: waiting for %s\n", waitingFor)
			printed = waitingFor
		}
		if tick.Sleep(ctx, InitPollInterval) != nil {
			why := "interrupted while"
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				why = "timed out"
			}
			return "", fmt.Errorf("%s waiting for %s: run the command again", why, cmp.Or(printed, "the nodes"))
		}
	}
}

// createAt creates the cluster with server as node 1, and prints the warnings that outlast the wait.
func (c *Client) createAt(ctx context.Context, server string, creds credentials.TransportCredentials, r *flotillav1.InitRequest, stderr io.Writer) error {
	conn, err := c.connect(ctx, server, creds)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	response, err := flotillav1.NewClusterClient(conn).Init(ctx, r)
	for _, warning := range response.GetLastingWarnings() {
		fmt.Fprintf(stderr, "flotilla: warning: %s\n", warning)
	}
	return err
}

// detailOf returns the detail of type D that a gRPC error has, or else the zero value.
func detailOf[D any](err error) (none D) {
	for _, detail := range status.Convert(err).Details() {
		if wanted, ok := detail.(D); ok {
			return wanted
		}
	}
	return none
}

// findCluster queries all servers concurrently. It returns the ID of the cluster that one of them belongs to, or ""
// if none does. waitingFor describes what keeps the cluster from serving or from being created. It fails if the user
// may not see the status, or if the servers belong to different clusters, or to one that has another name than the given one.
// If the cluster serves, it warns of each server whose flags keep it from joining.
func (c *Client) findCluster(
	ctx context.Context, servers []string, creds credentials.TransportCredentials, name string, stderr io.Writer,
) (cluster, waitingFor string, _ error) {
	statuses := make([]*flotillav1.ClusterStatus, len(servers))
	errs := make([]error, len(servers))
	obstacles := make([]string, len(servers))
	var calls sync.WaitGroup
	for i, server := range servers {
		calls.Go(func() {
			conn, err := c.connect(ctx, server, creds)
			if err != nil {
				errs[i] = err
				return
			}
			defer conn.Close()
			ctx, cancel := context.WithTimeout(ctx, statusTimeout)
			defer cancel()
			statuses[i], err = flotillav1.NewClusterClient(conn).GetStatus(ctx, new(flotillav1.GetStatusRequest))
			if IsDenied(err) { // Any other error means that the node has started but has no cluster.
				errs[i] = refusals.Plain(err)
			} else if obstacle := detailOf[*flotillav1.JoinObstacle](err); obstacle != nil {
				obstacles[i] = fmt.Sprintf("%s joins no cluster, because %s", server, obstacle.Reason)
			}
		})
	}
	calls.Wait()
	obstacles = slices.DeleteFunc(obstacles, func(text string) bool { return text == "" })
	if i := slices.IndexFunc(errs, IsDenied); i >= 0 {
		return "", "", errs[i]
	}
	if err := checkOneCluster(servers, statuses); err != nil {
		return "", "", err
	}
	for i, s := range statuses {
		if s.GetClusterId() == "" {
			continue
		}
		if clustername.Differ(name, s.ClusterName) {
			return "", "", fmt.Errorf("%s belongs to the cluster %q, but --cluster-name is %q: correct that or --server", servers[i], s.ClusterName, name)
		}
		cluster, waitingFor = s.ClusterId, whyNotServing(s)
		if waitingFor == "" {
			for _, obstacle := range obstacles {
				fmt.Fprintf(stderr, "flotilla: warning: %s\n", obstacle)
			}
			return cluster, "", nil
		}
	}
	if cluster != "" {
		return cluster, strings.Join(append([]string{waitingFor}, obstacles...), "; "), nil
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
func checkOneCluster(servers []string, statuses []*flotillav1.ClusterStatus) error {
	first := slices.IndexFunc(statuses, func(s *flotillav1.ClusterStatus) bool { return s.GetClusterId() != "" })
	for i, s := range statuses {
		if id := s.GetClusterId(); id != "" && id != statuses[first].GetClusterId() {
			return fmt.Errorf("%s and %s belong to different clusters, %s and %s: check --server and their data directories",
				servers[first], servers[i], statuses[first].GetClusterId(), id)
		}
	}
	return nil
}

// whyNotServing returns what a cluster still needs to serve all keys, or "" if it serves them. Nodes that are down
// do not matter as long as each group has a leader.
func whyNotServing(s *flotillav1.ClusterStatus) string {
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

package runcmd

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/devcluster"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/devcontrol"
)

func newDevAddCommand(g *cli.Globals) *cobra.Command {
	return asDevRequest(g, &cobra.Command{
		Use:   "add [N]",
		Short: "Add nodes to the running development cluster",
		Long: `Add one node, or N nodes, to the running "flotilla dev". The command returns when
they serve. Their share of the data follows: see "flotilla move wait --balanced".

The nodes that are running keep their shares of --memory, so a cluster that has
grown may exceed it until it is restarted.`,
		Example: `  flotilla dev add 3`,
	}, func(args []string) (devcontrol.Request, error) {
		r := devcontrol.Request{Action: devcontrol.Add, Count: 1}
		if len(args) == 0 {
			return r, nil
		}
		var err error
		if r.Count, err = strconv.Atoi(args[0]); err != nil || r.Count < 1 {
			return r, cli.Usagef("N %q: want the number of nodes to add, 1 or higher", args[0])
		}
		return r, nil
	})
}

func newDevKillCommand(g *cli.Globals) *cobra.Command {
	return asDevRequest(g, &cobra.Command{
		Use:   "kill NODE",
		Short: "Kill a node of the running development cluster",
		Long: `Kill a node of the running "flotilla dev", given as node2 or 2. To clients and
other nodes it looks like kill -9: all its connections break at once, and it
hands nothing over. Its data stays for "flotilla dev start".`,
		Example: `  flotilla dev kill node2`,
	}, func(args []string) (devcontrol.Request, error) {
		return devcontrol.Request{Action: devcontrol.Kill, Node: args[0]}, nil
	})
}

func newDevStartCommand(g *cli.Globals) *cobra.Command {
	return asDevRequest(g, &cobra.Command{
		Use:   "start NODE",
		Short: "Start a killed node of the running development cluster",
		Long: `Start a killed node of the running "flotilla dev" again, with its data and its
ports. The command returns when the node has caught up. If other nodes are
killed too, it waits for 5 seconds at most.`,
		Example: `  flotilla dev start node2`,
	}, func(args []string) (devcontrol.Request, error) {
		return devcontrol.Request{Action: devcontrol.Start, Node: args[0]}, nil
	})
}

// asDevRequest makes a command send the request that the function parse returns to a running flotilla dev.
func asDevRequest(g *cli.Globals, command *cobra.Command, parse func(args []string) (devcontrol.Request, error)) *cobra.Command {
	var choice devChoice
	command.Long += `

Only the user who runs "flotilla dev" can do this, with the same TMPDIR. If
several are running, --base-port or --server chooses one.`
	command.Args = cli.CheckArgs
	command.Flags().IntVar(&choice.basePort, "base-port", 0, "act on the cluster with this --base-port (default: that of --server, or the only one)")
	command.RunE = func(c *cobra.Command, args []string) error {
		request, err := parse(args)
		if err != nil {
			return err
		}
		switch {
		case c.Flags().Changed("base-port") && choice.basePort < 1:
			return cli.Usagef("--base-port %d: want the base port of a running flotilla dev", choice.basePort)
		case choice.basePort == 0 && (c.Flags().Changed("server") || os.Getenv("FLOTILLA_SERVER") != ""):
			if choice.serverPort, err = localServerPort(g); err != nil {
				return err
			}
		}
		running, err := devcontrol.Running()
		if err != nil {
			return err
		}
		basePort, err := choice.among(running)
		if err != nil {
			return err
		}
		request.ServerPort = choice.serverPort
		return devcontrol.Send(c.Context(), basePort, request, c.OutOrStdout())
	}
	return command
}

// localServerPort returns the port of the first address in --server, which must be one that flotilla dev can have.
func localServerPort(g *cli.Globals) (int, error) {
	servers, err := g.Cluster.Servers()
	if err != nil {
		return 0, err
	}
	host, text, _ := net.SplitHostPort(servers[0]) // Both are empty after an error.
	port, err := strconv.Atoi(text)
	if isLocal := host == "127.0.0.1" || host == "localhost"; !isLocal || err != nil {
		return 0, fmt.Errorf("%s in --server or FLOTILLA_SERVER is not a node of flotilla dev: choose a cluster with --base-port", servers[0])
	}
	return port, nil
}

// devChoice is what the user has said about the cluster to act on. At most one field is not zero.
type devChoice struct{ basePort, serverPort int }

// among returns the chosen one of the base ports of the running clusters, which are in ascending order.
func (d devChoice) among(running []int) (int, error) {
	var flags []string
	for _, port := range running {
		flags = append(flags, fmt.Sprint("--base-port ", port))
	}
	advice := "use " + cli.JoinWords(flags, "or")
	switch {
	case len(running) == 0:
		return 0, errors.New("flotilla dev is not running: start it in another terminal, as the same user and with the same TMPDIR")
	case d.basePort != 0 && !slices.Contains(running, d.basePort):
		return 0, fmt.Errorf("no flotilla dev has the base port %d: %s", d.basePort, advice)
	case d.basePort != 0:
		return d.basePort, nil
	case d.serverPort != 0:
		below, _ := slices.BinarySearch(running, d.serverPort+1)
		return running[max(0, below-1)], nil // That cluster checks whether the port is its own.
	case len(running) == 1:
		return running[0], nil
	case slices.Contains(running, devcluster.BasePortDefault): // All other commands go there too.
		return devcluster.BasePortDefault, nil
	}
	return 0, fmt.Errorf("flotilla dev is running %d times: %s", len(running), advice)
}

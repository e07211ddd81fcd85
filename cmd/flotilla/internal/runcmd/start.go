package runcmd

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/devcluster"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	"github.com/flotilla-kv/flotilla/internal/base/secretfile"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/network/hosts"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/node"
)

func NewStartCommand(g *cli.Globals) *cobra.Command {
	command, _ := newStart(g)
	return command
}

const startHelp = `Run one node in the foreground. To stop it, press Ctrl-C or send SIGTERM: it
hands its leaderships over first, so that no request fails.

To make a cluster, start all nodes with the gossip addresses of some others in
--join, then run "flotilla init" once. Until then a node prints
"flotilla: waiting for init"; it prints "flotilla: ready" when it serves. To
add a node later, start it with --join. A node remembers its cluster, so later
starts do not need --join.

A new node joins only the cluster that its --join addresses lead to, and waits
if they lead to several. With --cluster-name, it joins no cluster that has
another name. With neither flag, it joins only a cluster that init creates on a
new node that it has met. So give the first node --join too: otherwise it cannot
return with an empty disk.

Configuration file: --config names a file that sets flags, one in a line, as in
"listen = 10.0.0.1:7000". Flags of the command line win over the file, and the
file wins over the environment. Lines that begin with # are comments.

Memory: the node sizes its caches and queues from --memory, and makes clients
wait if they would need more. Set it if the node shares its machine.

Ports: gossip, the Redis protocol and HTTP use the three ports after that of
--listen, unless their flags say otherwise. The finder port, for clients of
Redis Sentinel and Redis Cluster, is 2 above the Redis port. The port for etcd
clients is closed unless --etcd-listen is given; see flotilla etcd.

Addresses: other nodes and clients connect to the host in --listen. If that is
0.0.0.0 or empty, they get the address from which this machine reaches the
--join addresses. Use --advertise to give them another host, for example behind
port forwarding, and --resp-advertise if only Redis clients need another host or
port. If a name in --listen has several addresses, the node listens on one, the
first IPv4 address.

TLS: with --tls-ca, --tls-cert and --tls-key, the gRPC, Redis, HTTP and etcd
ports accept only TLS 1.3. The certificate must be signed by a CA in --tls-ca,
name the host that others connect to, and allow use by servers and by clients.
Nodes and gRPC clients must present a certificate; Redis and etcd clients only if
they have no password; HTTP clients never. Changed files are loaded without a
restart. Gossip does not use TLS; encrypt it with --gossip-key-file.

A node refuses to open a port to the network without TLS, or gossip without a
key. On a network that you trust, --insecure allows it.`

// starter holds the flags of the start command, and runs the node that they describe.
type starter struct {
	g                *cli.Globals
	options          node.Options
	log              logFlags
	keyFile          string
	respPasswordFile string
	httpPasswordFile string
	lifecycle        serve.Options
	config           string
	cores            string
	restart          *restartCheck
}

// newStart returns the start command and the function load, which completes the node's options from the flags and
// from the files that the flags name.
func newStart(g *cli.Globals) (command *cobra.Command, load func(*slog.Logger) (node.Options, error)) {
	s := &starter{g: g}
	command = &cobra.Command{
		Use:   "start",
		Short: "Run one node of a cluster",
		Long:  startHelp,
		Example: `  flotilla start --name n1 --data-dir /var/lib/flotilla/n1 --listen 127.0.0.1:7100 --join 127.0.0.1:7111
  flotilla start --name n2 --data-dir /var/lib/flotilla/n2 --listen 127.0.0.1:7110 --join 127.0.0.1:7101`,
		Args:    cli.CheckArgs,
		PreRunE: s.readConfig, // Cobra checks the required flags after this.
		RunE:    s.run,
	}
	s.addFlags(command)
	return command, s.load
}

func (s *starter) addFlags(command *cobra.Command) {
	flags := command.Flags()
	flags.StringVar(&s.config, "config", "", "`FILE` that sets these flags, with lines NAME = VALUE")
	flags.StringVar(&s.options.Name, "name", "", "`NAME` of the node, unique in the cluster (required)")
	flags.StringVar(&s.options.DataDir, "data-dir", "", "`DIR` for the node's data (required)")
	flags.StringVar(&s.options.Listen, "listen", "", "`HOST:PORT` for gRPC, used by nodes and clients (required)")
	flags.StringVar(&s.options.GossipListen, "gossip-listen", "", "`HOST:PORT` for gossip (default: port of --listen + 1)")
	flags.StringVar(&s.options.RespListen, "resp-listen", "", "`HOST:PORT` for Redis clients (default: port of --listen + 2)")
	flags.StringVar(&s.options.HTTPListen, "http-listen", "", "`HOST:PORT` for the web page, metrics and health checks (default: port of --listen + 3)")
	flags.StringVar(&s.options.EtcdListen, "etcd-listen", "", "`HOST:PORT` for etcd clients (default: closed)")
	flags.StringVar(&s.options.EtcdAdvertise, "etcd-advertise", "",
		"`HOST:PORT` at which etcd clients reach this node (default: the advertised host, with the etcd port)")
	flags.StringVar(&s.options.Advertise, "advertise", "", "`HOST` that others use to connect to this node (default: host of --listen)")
	flags.StringVar(&s.options.RespAdvertise, "resp-advertise", "",
		"`HOST[:PORT]` for Redis clients behind NAT, with the finder port 2 above it (default: as --advertise)")
	flags.StringSliceVar(&s.options.Join, "join", nil, "gossip addresses of other nodes, `HOST:PORT[,...]`; retried until one responds")
	addClusterNameFlag(flags, &s.options.ClusterName, "`NAME` of the cluster; a new node joins no cluster with another name")
	flags.StringVar(&s.options.Zone, "zone", "", "name of the failure zone, such as a rack; the replicas of a group are spread over zones")
	flags.StringVar(&s.keyFile, "gossip-key-file", "", "`FILE` with the key that encrypts gossip: 16, 24 or 32 bytes, the same on all nodes")
	flags.StringVar(&s.options.RespPassword, "resp-password", "", "password for Redis clients (AUTH, HELLO); other users of this machine can see it while the node starts, so prefer --resp-password-file")
	flags.StringVar(&s.respPasswordFile, "resp-password-file", "", "`FILE` with the password for Redis clients")
	command.MarkFlagsMutuallyExclusive("resp-password", "resp-password-file")
	flags.StringVar(&s.httpPasswordFile, "http-password-file", "", "`FILE` with the password for the HTTP port; metrics and health checks need none")
	flags.BoolVar(&s.options.Pprof, "pprof", false, "serve Go profiles at /debug/pprof on the HTTP port")
	flags.BoolVar(&s.options.Insecure, "insecure", false, "allow ports that are open to the network without TLS or gossip key")
	flags.DurationVar(&s.lifecycle.StopDelay, "stop-delay", 0, "on SIGTERM, serve for this long before stopping, while /readyz already fails; load balancers need it to send new connections elsewhere")
	flags.BoolVar(&s.lifecycle.Rejoin, "rejoin", false, "if an operator has removed this node from the cluster, delete its data and join as a new node")
	flags.BoolVar(&s.options.UpgradeData, "upgrade-data", false, "upgrade data from before release 0.8.0 without waiting for nodes that are down; afterwards you can go back only to 0.8.0")
	addMemoryFlag(flags, &s.options.Memory)
	flags.StringVar(&s.cores, "cores", os.Getenv("FLOTILLA_CORES"),
		"plan with at most `N` cores for this node, such as 4, 0.5 or 500m (env FLOTILLA_CORES; default: the container's limit)")
	s.log.add(flags, "info")
	for _, name := range []string{"name", "data-dir", "listen"} {
		if err := command.MarkFlagRequired(name); err != nil {
			panic(err) // One of the names above is misspelled.
		}
	}
}

// readConfig sets the flags that the configuration file names.
func (s *starter) readConfig(c *cobra.Command, _ []string) error {
	s.restart = newRestartCheck(c.Flags())
	if s.config == "" {
		return nil
	}
	return applyConfig(c.Flags(), s.config)
}

// load checks the flags, and completes the node's options.
func (s *starter) load(logger *slog.Logger) (_ node.Options, err error) {
	s.options.Logger = logger
	for i, addr := range s.options.Join {
		s.options.Join[i] = strings.TrimSpace(addr) // A configuration file may have "a, b".
	}
	if err := checkClusterName(s.options.ClusterName); err != nil {
		return s.options, err
	}
	if err := deriveListenAddrs(&s.options); err != nil {
		return s.options, cli.NewUsageError(err)
	}
	s.options.Millicores, err = parseCores(s.cores)
	if err != nil {
		return s.options, err
	}
	s.options.TLS = s.g.Cluster.TLS
	if s.options.TLS.Check() != nil {
		return s.options, cli.NewUsageError(s.options.TLS.Check())
	}
	s.options.GossipKey, err = readKey(s.keyFile)
	if err != nil {
		return s.options, err
	}
	for _, p := range []struct {
		flag, file   string
		exact, typed *string
	}{
		{"--resp-password-file", s.respPasswordFile, &s.options.RespPassword, &s.options.RespPasswordTyped},
		{"--http-password-file", s.httpPasswordFile, &s.options.HTTPPassword, &s.options.HTTPPasswordTyped},
	} {
		if p.file == "" {
			continue
		}
		secret, err := cli.ReadPassword(s.options.Logger, p.flag, p.file)
		if err != nil {
			return s.options, err
		}
		*p.exact, *p.typed = secret.Exact, secret.Typed
	}
	if s.lifecycle.StopDelay < 0 {
		return s.options, cli.Usagef("--stop-delay %v: want 0 or more", s.lifecycle.StopDelay)
	}
	return s.options, nil
}

// run runs the node until it stops.
func (s *starter) run(c *cobra.Command, _ []string) (err error) {
	logger, err := s.log.logger(c.ErrOrStderr())
	if err != nil {
		return err
	}
	s.options.Logger = logger.With("node", s.options.Name)
	defer func() {
		if err != nil && s.log.format == "json" && !errors.As(err, new(cli.UsageError)) {
			s.options.Logger.Error("the node has stopped", "error", admin.OneLine(err)) // Programs that read JSON look only at the log.
			err = cli.ErrSilent
		}
	}()
	warnOfServerSettings(s.options.Logger, c.Flags())
	if _, err := s.load(s.options.Logger); err != nil {
		return err
	}
	// The check of restarts reuses the resolved addresses.
	if _, err := s.options.Ports(c.Context()); err != nil {
		return err
	}
	if err := devcluster.KeepDataDir(s.options.DataDir); err != nil {
		return err
	}
	tuneRuntime(c.Context(), s.options.Memory).describeCPU(&s.options)
	s.restart.attach(&s.options, s.config, s.keyFile, s.respPasswordFile, s.httpPasswordFile)
	return serve.Run(c.Context(), c.OutOrStdout(), s.options, s.lifecycle)
}

// deriveListenAddrs fills in the listen addresses that were not given, based on --listen.
func deriveListenAddrs(o *node.Options) error {
	host, text, err := net.SplitHostPort(o.Listen)
	if err != nil {
		return fmt.Errorf("--listen %w", hosts.HostPortError(o.Listen))
	}
	port, err := strconv.Atoi(text)
	if err != nil || port < 0 || port > 65535-3 {
		return fmt.Errorf("--listen %q: want a port from 0 to %d", o.Listen, 65535-3)
	}
	flags := [...]string{"gossip-listen", "resp-listen", "http-listen"}
	for i, listen := range []*string{&o.GossipListen, &o.RespListen, &o.HTTPListen} {
		switch {
		case *listen != "":
			if _, _, err := net.SplitHostPort(*listen); err != nil {
				return fmt.Errorf("--%s %w", flags[i], hosts.HostPortError(*listen))
			}
		case port == 0:
			*listen = net.JoinHostPort(host, "0")
		default:
			*listen = net.JoinHostPort(host, strconv.Itoa(port+1+i))
		}
	}
	return nil
}

func readKey(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	content, err := textfile.Read(file)
	if err != nil {
		return nil, textfile.FlagErrorf("--gossip-key-file", ": %w", err)
	}
	secret := secretfile.New(content)
	for _, key := range []string{secret.Exact, secret.Typed, string(content)} { // A random key may happen to end with a newline.
		if n := len(key); n == 16 || n == 24 || n == 32 {
			return []byte(key), nil
		}
	}
	if len(secret.Oddities) > 0 {
		return nil, textfile.FlagErrorf("--gossip-key-file", " %s has %d bytes and %s: want 16, 24 or 32 bytes", file, len(secret.Typed), strings.Join(secret.Oddities, " and "))
	}
	return nil, textfile.FlagErrorf("--gossip-key-file", " %s has %d bytes: want 16, 24 or 32", file, len(secret.Typed))
}

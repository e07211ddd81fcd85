// Counter increments a key with the Go client of a release, until it gets SIGTERM. It takes certificates and a login. It
// exits with status 1 as soon as a request fails, or an increment does not count exactly once.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/client"
)

func main() {
	var o client.Options
	servers, key := flag.String("servers", "", "gRPC addresses"), flag.String("key", "", "the key to increment")
	ca, cert, certKey := flag.String("tls-ca", "", "CA file"), flag.String("tls-cert", "", "certificate file"), flag.String("tls-key", "", "key file")
	flag.StringVar(&o.User, "user", "", "the user")
	flag.StringVar(&o.Password, "password", "", "its password")
	flag.DurationVar(&o.Timeout, "timeout", time.Minute, "the timeout of a call")
	flag.Parse()
	o.Servers = strings.Split(*servers, ",")
	if *ca != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(*ca)))
		o.Credentials = credentials.NewTLS(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(*cert, *certKey))}})
	}
	c := must(client.New(o))
	defer c.Close()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for want := int64(1); ctx.Err() == nil; want++ {
		if got := must(c.Incr(context.Background(), *key, 1)); got != want {
			log.Fatalf("the counter is %d, want %d", got, want)
		}
		if want%20 == 1 {
			fmt.Println("counted", want)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

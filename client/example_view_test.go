package client_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"

	"github.com/flotilla-kv/flotilla/client"
)

// auditLedger returns the sum of all balances, and the record of what they should add up to.
func auditLedger(ctx context.Context, c *client.Client) (balances int, issued client.Item, err error) {
	err = c.View(ctx, func(v *client.View) error {
		for account, err := range v.Scan(ctx, client.Prefix("account/")) {
			if err != nil {
				return err
			}
			balance, _ := strconv.Atoi(string(account.Value))
			balances += balance
		}
		issued, err = v.Get(ctx, "issued")
		return err
	})
	return balances, issued, err
}

// Compare a range of keys with another key, as of one moment.
func ExampleClient_View() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	_, err := c.Txn().Then(
		client.PutOp("account/ann", []byte("30")), client.PutOp("account/bob", []byte("70")), client.PutOp("issued", []byte("100")),
	).Commit(ctx)
	if err != nil {
		log.Fatal(err)
	}
	balances, issued, err := auditLedger(ctx, c)
	fmt.Printf("%d of %s, %v\n", balances, issued.Value, err)
	// Output: 100 of 100, <nil>
}

// openAccount adds an account, unless its owner has three.
func openAccount(ctx context.Context, c *client.Client, owner, name string) error {
	prefix := "account{" + owner + "}/"
	return c.Update(ctx, func(tx *client.Tx) error {
		if n, err := tx.Count(client.Prefix(prefix)); err != nil || n >= 3 {
			return cmp.Or(err, errors.New("too many accounts"))
		}
		tx.Put(prefix+name, []byte("0"))
		return nil
	})
}

// Limit the number of keys in a range.
func ExampleTx_Count() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	for _, name := range []string{"cash", "savings", "travel", "yacht"} {
		fmt.Println(openAccount(ctx, c, "ada", name))
	}
	// Output:
	// <nil>
	// <nil>
	// <nil>
	// too many accounts
}

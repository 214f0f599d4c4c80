// Locks a concurrency.Mutex in a namespace, and prints "locked" or the error. The arguments are the endpoint and the namespace.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/metadata"
)

func main() {
	client, err := v3.New(v3.Config{Endpoints: []string{os.Args[1]}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx := metadata.AppendToOutgoingContext(context.Background(), "concur-namespace", os.Args[2])
	session, err := concurrency.NewSession(client, concurrency.WithContext(ctx))
	if err != nil {
		log.Fatal("no session")
	}
	if err := concurrency.NewMutex(session, "mutex").Lock(ctx); err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("locked")
}

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"example.com/client"
)

func main() {
	endpoints := os.Getenv("D_ENGINE_ENDPOINTS")
	if endpoints == "" {
		endpoints = "127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083"
	}
	if err := run(context.Background(), endpoints); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, endpoints string) error {
	cluster, err := client.NewWithTLS(endpoints, client.TLS{
		CA:   os.Getenv("D_ENGINE_TLS_CA"),
		Cert: os.Getenv("D_ENGINE_TLS_CERT"),
		Key:  os.Getenv("D_ENGINE_TLS_KEY"),
	})
	if err != nil {
		return err
	}
	defer cluster.Close(ctx)

	if _, err := cluster.Put(ctx, []byte("colour"), []byte("blue")); err != nil {
		return err
	}
	// Only if it is still blue.
	if _, err := cluster.CompareAndSwap(ctx, []byte("colour"), []byte("blue"), []byte("green")); err != nil {
		return err
	}
	record, err := cluster.Get(ctx, []byte("colour"))
	if err != nil {
		return err
	}
	fmt.Println("colour is", string(record.GetValue()))

	start, end := client.Prefix("user/")
	changes, err := cluster.Watch(ctx, start, end, 0)
	if err != nil {
		return err
	}
	lock, err := cluster.Acquire(ctx, "report", 10*time.Second)
	if err != nil {
		return err
	}
	defer lock.Release(ctx)
	if err := lock.Put(ctx, []byte("user/1"), []byte("Ada")); err != nil {
		return err
	}
	fmt.Println("written with fencing token", lock.Token)

	revision, changed, err := changes.Next()
	if err != nil {
		return err
	}
	fmt.Println("revision", revision, "sets", string(changed[0].GetPut().GetRecord().GetKey()))
	return nil
}

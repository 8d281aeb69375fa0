# shellcheck shell=sh
# URL is the engine's git repository. NAME prefixes the adaptors' repositories, so that cargo's copies can be removed.
ln -s "$CHECKOUT" d-engine
here=$PWD

# Prints the shell block of the README $1 that contains $2.
block() {
    awk -v RS='```' -v word="$2" '/^sh\n/ && index($0, word) { print substr($0, 4); found = 1 } END { if (!found) print "false" }' \
        "$CHECKOUT/$1/README.md" | sed "s|--git URL|--git $URL|g"
}

(eval "$(block templates/adaptor 'cp -r')" && eval "$(block templates/adaptor '--git URL')")
(eval "$(block examples/postgres-cluster '--git URL')")

for adaptor in my-adaptor my-postgres; do
    (
        cd "$adaptor"
        git -c init.defaultBranch=main init --quiet
        git add --all
        git -c user.name=verify -c user.email=verify@localhost -c commit.gpgsign=false commit --quiet --message=adaptor
        git clone --quiet --bare . "$here/$NAME-$adaptor.git"
        # The third crate builds the package below.
        cargo package --no-verify --no-metadata --exclude-lockfile
    )
    tar -xmzf "$CARGO_TARGET_DIR/package/$adaptor-0.1.0.crate"
    rm "$CARGO_TARGET_DIR/package/$adaptor-0.1.0.crate"
done

# The template's README: a program whose only dependency is the adaptor.
(
    cargo new --quiet --vcs none one-dependency
    cd one-dependency
    eval "$(block templates/adaptor YOUR_URL | sed "s|YOUR_URL|file://$here/$NAME-my-adaptor.git|")"
    awk -v RS='```' '/^rust\n/ { print substr($0, 6) }' "$CHECKOUT/templates/adaptor/README.md" >src/main.rs
    cp "$CHECKOUT/Cargo.lock" .
    cargo run
)

new_user() {
    cd "$here"
    cargo new --quiet --vcs none "$1"
    cd "$1"
    cp ../main.rs src
    cargo add --quiet tokio --features macros,rt-multi-thread
}

new_user from-git
cargo add --quiet --git "$URL" d-engine --features prometheus
for adaptor in my-adaptor my-postgres; do cargo add --quiet --git "file://$here/$NAME-$adaptor.git" "$adaptor"; done
cp "$CHECKOUT/Cargo.lock" .
cargo run

new_user from-packages
echo 'd-engine = { version = "0.4", features = ["prometheus"] }' >>Cargo.toml
for adaptor in my-adaptor my-postgres; do
    echo "$adaptor = \"0.1\"" >>Cargo.toml
    printf '[patch.crates-io.%s]\npath = "%s"\n' "$adaptor" "$here/$adaptor-0.1.0" >>../registry.toml
done
cp "$CHECKOUT/Cargo.lock" .
cargo run --config "$here/registry.toml"

// The two comments with braces are for cargo generate; you can delete them. {% capture main %}
use my_adaptor::MyBackend;

fn main() -> std::process::ExitCode {
    d_engine_cli::Cli::new().backend::<MyBackend>().run()
}
// {% endcapture %}{{ main | replace: "my_adaptor", crate_name }}

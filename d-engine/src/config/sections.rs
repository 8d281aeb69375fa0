//! Generates the configuration's sections from the table of keys ([`keys`](super::keys)).

/// Takes sections with their keys. A row is `name: type = default, facts;` below its meaning, where `as "module"` behind the type names
/// another form in serde, and the [facts](super::key::Facts) say unit, bounds, an example and related keys.
macro_rules! sections {
    ($(
        $(#[doc = $about:literal])+
        $section:ident: $Section:ident {
            $(
                $(#[doc = $text:literal])+
                $name:ident: $type:ty $(as $form:literal)? = $default:expr $(, $facts:expr)?;
            )+
        }
    )+) => {
        $(
            $(#[doc = $about])+
            #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
            #[serde(default, deny_unknown_fields)]
            #[non_exhaustive]
            pub struct $Section {
                $(
                    $(#[doc = $text])+
                    #[serde(skip_serializing_if = "SettingValue::is_unset" $(, with = $form)?)]
                    pub $name: $type,
                )+
            }

            impl Default for $Section {
                fn default() -> Self {
                    Self { $($name: $default,)+ }
                }
            }
        )+

        /// The names of the sections, with what each is about.
        pub(super) static SECTIONS: &[(&str, &str)] = &[$((stringify!($section), concat!($($about, "\n"),+)),)+];

        /// Every key, in the order of the table.
        pub(super) static KEYS: &[Key] = &[$($(
            Key {
                name: concat!(stringify!($section), ".", stringify!($name)),
                text: concat!($($text, "\n"),+),
                facts: [$($facts,)? PLAIN][0],
                form: <$type as SettingValue>::form,
                read: |config, value| {
                    config.$section.$name = SettingValue::read(value)?;
                    Ok(())
                },
                value: |config| &config.$section.$name,
            },
        )+)+];
    };
}

pub(super) use sections;
